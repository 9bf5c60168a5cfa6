# Sidekiq from Debian's packages. This file is both the test and the code that its workers load.

require "sidekiq"
require "sidekiq/api"

DEADLINE = 90
DELAY = 1
# A worker ends after this many seconds, even if the test was killed and cannot stop it.
WORKER_LIFETIME = 280

Redis.silence_deprecations = true
options = { url: ENV.fetch("REDIS_URL"), network_timeout: DEADLINE, pool_timeout: DEADLINE }
Sidekiq.configure_client { |config| config.redis = options }
Sidekiq.configure_server do |config|
  config.redis = options
  config.options[:poll_interval_average] = 0.2
end

# Sidekiq stores no results, so the jobs append theirs to files.
def lines(name) = File.exist?("#{name}.lines") ? File.readlines("#{name}.lines", chomp: true) : []

def record(name, line)
  File.write("#{name}.lines", "#{line}\n", mode: "a")
  lines(name).size
end

class Add
  include Sidekiq::Worker
  sidekiq_options retry: 0
  def perform(a, b) = record("sums", a + b)
end

class Clock
  include Sidekiq::Worker
  def perform = record("clock", Time.now.to_f)
end

class Flaky
  include Sidekiq::Worker
  sidekiq_retry_in { 3600 }

  def perform
    raise "a deliberate failure" if record("flaky", "started") < 3
  end
end

class Hanging
  include Sidekiq::Worker

  def perform(name)
    sleep WORKER_LIFETIME if record(name, Process.pid) == 1
  end
end

def expect(found, expected)
  raise "#{found.inspect} is not #{expected.inspect}" unless found == expected
end

# Returns the first true result of the block.
def wait_until(description)
  deadline = Time.now + DEADLINE
  until (result = yield)
    raise "timed out waiting until #{description}" if Time.now > deadline
    sleep 0.1
  end
  result
end

# Runs a worker in its own process group, and kills the group with SIGKILL at the end of the block.
def with_worker
  command = %W[/usr/bin/ruby /usr/bin/sidekiq --require #{File.expand_path(__FILE__)} --concurrency 1 --timeout 1]
  group = spawn("timeout", "--signal=KILL", WORKER_LIFETIME.to_s, *command, pgroup: true)
  begin
    yield
  ensure
    Process.kill("KILL", -group)
    Process.wait(group)
  end
end

return if Sidekiq.server?

queue, retries = Sidekiq::Queue.new, Sidekiq::RetrySet.new

# The test of a full disk runs the step `fill` before the disk is full, and `drain` afterward. The
# server judges a job by its age, so these steps set the creation time.
def aged(job, seconds) = job.set(created_at: Time.now.to_f - seconds)

if ARGV == ["fill"]
  50.times { |number| aged(Add, 60).perform_async(number, 1) }
  aged(Flaky, 60).perform_async
  # The retry set is also too large for one entry.
  50.times { |number| retries.schedule(Time.now + 3600, "args" => [number, "x" * 200]) }
  aged(Hanging, 60).perform_in(DELAY, "stopped")
  exit
elsif ARGV == ["drain"]
  expect((aged(Add, -DEADLINE).perform_async(0, 0) rescue $!.message[/OOM/]), "OOM")
  # Another application uses up the allowance for small writes.
  expect((Sidekiq.redis { |redis| 999.times { |key| redis.sadd(key, "x" * 60_000) } } rescue $!.message[/OOM/]), "OOM")
  with_worker do
    Process.kill("TERM", wait_until("the due job has started") { lines("stopped").first }.to_i)
    wait_until("the interrupted job is back in the queue") { queue.size == 1 }
  end
  expect [lines("sums").map(&:to_i), retries.size], [(1..50).to_a, 51]
  exit
end

# The backlog is too large for one entry.
Sidekiq::Client.push_bulk("class" => Add, "args" => (0...50).map { |number| [number, 1] })
expect [queue.size, queue.map { |job| job.args.first }.sort], [50, (0...50).to_a]
Add.perform_in(3600, 0, 0)
expect Sidekiq::ScheduledSet.new.scan("Add").map(&:delete), [true]

with_worker do
  due = Time.now.to_f + DELAY
  Clock.perform_in(DELAY)
  flaky = Flaky.perform_async
  Add.perform_async(1, "a")
  wait_until("the backlog is done") { lines("sums").size >= 50 }
  expect lines("sums").map(&:to_i), (1..50).to_a
  expect wait_until("the delayed job has run") { lines("clock").first }.to_f >= due, true
  # Sidekiq adds up to 18 random seconds to these retries, so the test makes them due itself.
  2.times do |count|
    wait_until("a retry is scheduled") { retries.find { |job| job.jid == flaky && job["retry_count"] == count } }.reschedule(Time.now)
  end
  wait_until("the last retry has run") { lines("flaky").size == 3 }
  expect wait_until("the invalid job is dead") { Sidekiq::DeadSet.new.first }["error_class"], "TypeError"
  wait_until("the worker has registered") { Sidekiq::Stats.new.processes_size == 1 }

  Hanging.perform_async("killed")
  wait_until("the job has started") { lines("killed").first }
end

# The free edition of Sidekiq loses the job of a killed worker, as it does with Redis. A worker that
# receives SIGTERM puts its job back.
with_worker do
  Hanging.perform_async("stopped")
  Process.kill("TERM", wait_until("the job has started") { lines("stopped").first }.to_i)
  wait_until("the job is back in the queue") { queue.size == 1 }
end
with_worker { wait_until("the job has run again") { lines("stopped").size == 2 } }
expect [lines("killed").size, queue.size, retries.size], [1, 0, 0]
