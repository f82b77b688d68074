# redis-rb for programs.py, with a URL or as a Sentinel client.

require "redis"
require "uri"

url = ENV.fetch("LARDER_URL")
sentinels = ENV.fetch("SENTINELS").split.map { |port| { host: "127.0.0.1", port: port.to_i } }
where = ARGV.first == "sentinel" ? { name: "mymaster", sentinels: sentinels, password: URI(url).password } : { url: url }
client = Redis.new(timeout: 10, **where)

$stdout.sync = true
puts "redis-rb #{Redis::VERSION}"
$stdin.each_line do |line|
  client.incr(line.split.last)
  puts "ok"
rescue Redis::BaseError, RedisClient::Error => e
  puts e.message.tr("\n", " ")
end
