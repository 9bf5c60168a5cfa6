# A Sidekiq producer that runs until it is killed, and the job that its workers load.

require "sidekiq"

Redis.silence_deprecations = true

class Record
  include Sidekiq::Worker
  def perform(number) = File.write("sidekiq", "#{number}\n", mode: "a")
end

if $PROGRAM_NAME == __FILE__
  (0..).each do |number|
    Record.perform_async(number)
    File.write("sidekiq.enqueued", "#{number}\n", mode: "a")
    sleep 0.03
  rescue Redis::BaseError => error
    # A test shows only the end of the output, where a backtrace would hide the error.
    abort error.inspect
  end
end
