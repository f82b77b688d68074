# Sidekiq's producer, and the file that its worker loads.
require "sidekiq"

Redis.silence_deprecations = true
addresses = ENV.fetch("APP_PORTS").split(",").map { |port| { host: "127.0.0.1", port: port.to_i } }
service = ENV.fetch("APP_SERVICE")
place = service.empty? ? addresses.first : { url: "redis://#{service}", sentinels: addresses }
place = { url: "rediss://localhost:#{place[:port]}/1", username: ENV.fetch("APP_USER") } if ENV.key?("APP_CA")
[:configure_server, :configure_client].each do |which|
  Sidekiq.public_send(which) { |config| config.redis = place.merge(password: ENV.fetch("APP_PASSWORD")) }
end

def record(event, job)
  File.write(ENV.fetch("APP_JOURNAL"), "#{event} #{job}\n", mode: "a")
end

module ObservedWrites
  def write(command)
    super.tap do
      job = command.join(" ")[/\A[lr]push .*?(job-\d+)/i, 1]
      record(Sidekiq.server? ? "requeued" : "sent", job) if job
    end
  end
end
Redis::Connection.drivers.last.prepend(ObservedWrites)

class Work
  include Sidekiq::Worker

  def perform(job)
    record("ran", job)
  end
end

unless Sidekiq.server?
  $stdout.sync = true
  puts "ok Sidekiq #{Sidekiq::VERSION} with redis-rb #{Redis::VERSION}"
  $stdin.each_line do |line|
    Work.perform_async(line.split.last)
    puts "ok"
  rescue StandardError => error
    puts "error #{error.class} #{error.message.tr("\n", " ")}"
  end
end
