# redis-rb. See ../clients.py.
require "redis"

port, count = ARGV.map(&:to_i)
client, reader = [false, true].map { |replica| Redis.new(cluster: ["redis://127.0.0.1:#{port}"], replica: replica) }
keys = Array.new(count) { |i| "key:#{i}" }
keys.each { |key| client.set(key, key) }
found = client.scan_each(count: 50).to_a
p [found.size, found.uniq.size, client.dbsize, keys.count { |key| reader.get(key) == key }]
