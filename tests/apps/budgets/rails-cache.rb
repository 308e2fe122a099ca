# Rails' cache is sent ten times its budget, through all nodes: see ../budgets_test.py.

require "active_support"
require "active_support/cache"
require "active_support/cache/redis_cache_store"
require "json"
require_relative "../support/app"

BUDGET_BYTES = ENV.fetch("APP_BUDGET_BYTES").to_i
KILLS = ENV.fetch("APP_KILLS").to_i
PAGE_BYTES = 16_000
PAGES_PER_LEADER = (10.0 * BUDGET_BYTES / PAGE_BYTES / (KILLS + 1)).ceil

# Rails treats every error as a miss, and only this handler learns of it. The long timeout lets a request wait for a failover.
def cache_on(node)
  handler = lambda do |exception:, **|
    error = { time: Time.now.to_f, port: App::NODES[node][:port], text: "#{exception.class}: #{exception.message}" }
    File.write("errors", "#{error.to_json}\n", mode: "a")
  end
  ActiveSupport::Cache::RedisCacheStore.new(url: App.url(node), read_timeout: 10, write_timeout: 10, error_handler: handler)
end

# Pages can't be compressed, and have no lifetime.
def page(number)
  Random.new(number).bytes(PAGE_BYTES)
end

# Stores pages until the program is released, and reads some of them again. A write that fails is recorded, and repeated.
def serve(cache, numbers, stored)
  numbers.each do |number|
    break if App.released?

    App.eventually("OK") { cache.write("page/#{number}", page(number)) }
    stored << number
    found = cache.read("page/#{number}") if (number % 5).zero?
    raise "page #{number} has changed" if found && found != page(number)
  end
end

App.main do
  Thread.abort_on_exception = true
  stored = Queue.new
  threads = Array.new(6) { |i| Thread.new { serve(cache_on(i % 3), i.step(by: 6), stored) } }
  (0..KILLS).each do |kills|
    App.kill_leader if kills.positive?
    App.step "pages are stored after #{kills} kills"
    wanted = stored.size + PAGES_PER_LEADER
    App.eventually { stored.size >= wanted }
  end
  App.release
  threads.each(&:join)
  App.record("bytes", stored.size * PAGE_BYTES)
end
