# Enqueues numbered jobs, or runs them if Sidekiq loads this file. Nothing is retried. See ../libraries_test.py.

require "sidekiq"

Redis.silence_deprecations = true
options = { url: "redis://127.0.0.1:#{ENV.fetch('PORT')}", reconnect_attempts: 0, network_timeout: 60 }
Sidekiq.configure_client { |config| config.redis = options }
Sidekiq.configure_server do |config|
  config.redis = options
  config.logger.level = Logger::WARN
end

class Count
  include Sidekiq::Worker
  sidekiq_options retry: false

  def perform(number)
    Sidekiq.redis do |redis|
      redis.rpush("done", number)
      redis.incr("sidekiq")
    end
  end
end

unless Sidekiq.server?
  count = 0
  until File.exist?("stop")
    Count.perform_async(count += 1) if Sidekiq.redis { |redis| redis.llen("queue:default") } < 100
  end
  puts count
end
