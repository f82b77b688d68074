# redis-rb in `cargo xtask check endpoint`, which describes the arguments and the output.

require "redis"

NAME, ROUTE, PAUSE_MS, *PORTS = ARGV
NODES = PORTS.map { |port| { host: "127.0.0.1", port: port.to_i } }
# A dying server resets the connections that it has not accepted yet. redis-rb 4.8 passes that error of connect(2) on as it is.
FAILURES = [Redis::BaseError, Errno::ECONNRESET].freeze
Thread.abort_on_exception = true

def say(*words)
  $stdout.syswrite("#{words.join(" ")}\n")
end

def repeat(job)
  where = ROUTE == "sentinel" ? { url: "redis://mymaster", sentinels: NODES.map(&:dup) } : NODES.first
  client = Redis.new(id: "#{NAME}:#{job}", **where)
  Thread.new do
    (0..).each do |round|
      begin
        yield client, round
      rescue *FAILURES => e
        say "error", job, e.message
      end
      sleep PAUSE_MS.to_f / 1000
    end
  end
end

# A pipeline would raise its first error and hide the other replies, so the commands are sent one by one.
repeat("count") do |client, round|
  4.times do |at|
    client.hincrby("#{NAME}:#{at}", round, 1)
    say "count", "#{NAME}:#{at}", round, "ok"
  rescue *FAILURES => e
    say "count", "#{NAME}:#{at}", round, e.message
  end
end
repeat("pop") do |client|
  while (job = client.blpop("{#{NAME}}jobs", timeout: 2))
    say "pop", job.last
  end
end
repeat("subscribe") { |client| client.subscribe(NAME) { |on| on.message { |_, text| say "subscribe", text } } }
repeat("cache") { |client| say "cache", client.get(NAME).to_i }
sleep
