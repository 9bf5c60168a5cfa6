# The jobs and the producer of `reserve_test.py` for Sidekiq, which reads REDIS_URL itself.

require "sidekiq"

Redis.silence_deprecations = true
Sidekiq.configure_server { |config| config.options[:poll_interval_average] = 0.2 }

def record(name, number) = File.write(name, "#{number}\n", mode: "a")

class Numbered
  include Sidekiq::Worker
  sidekiq_retry_in { 1 }

  def perform(number, _payload)
    return record("done", number) if number % 4 != 0 || File.exist?("failed-#{number}")

    ["failed-#{number}", "failed"].each { |name| record(name, number) }
    raise "a deliberate failure"
  end
end

return if Sidekiq.server?

(0..).each do |number|
  sleep 0.02
  Numbered.perform_async(number, "x" * 10_000)
  record("accepted", number)
rescue Redis::CommandError => error
  raise unless error.message.include?("OOM")

  record("rejected", number)
end
