# The cache of Rails from Debian's packages, unchanged, against the server at REDIS_URL.

require "active_support"
require "active_support/cache"

def expect(found, expected)
  raise "#{found.inspect} is not #{expected.inspect}" unless found == expected
end

# By default Rails takes each error, and a wait of a second, for a miss.
options = { url: ENV.fetch("REDIS_URL"), timeout: 60, read_timeout: 60, error_handler: ->(failure) { raise failure[:exception] } }
cache = ActiveSupport::Cache.lookup_store(:redis_cache_store, **options)

expect cache.fetch("answer", expires_in: 900.5) { [42] }, [42]
expect cache.fetch("answer") { "computed again" }, [42]
expect cache.write("answer", 1, unless_exist: true), false
cache.write_multi({ "user/1" => "Ada", "user/2" => "Grace" })
expect cache.read_multi("user/1", "none"), { "user/1" => "Ada" }
expect [cache.increment("visits", 3, expires_in: 900), cache.decrement("visits")], [3, 2]
expect cache.redis.ttl("visits").between?(1, 900), true
cache.delete_matched("user/*")
expect [cache.exist?("user/2"), cache.exist?("answer")], [false, true]
cache.clear
expect cache.read("answer"), nil
