# The jobs of sidekiq.rb, and what each of Sidekiq's processes loads.

require "sidekiq"
require_relative "app"

# APP_REDIS is the number of a node, or "sentinel": Sidekiq then asks the Sentinels for the leader.
options = if ENV["APP_REDIS"] == "sentinel"
            { url: "redis://mymaster/#{App::DATABASE}", sentinels: App::SENTINELS, role: :master }
          else
            { url: App.url(ENV.fetch("APP_REDIS", 1).to_i) }
          end
Sidekiq.configure_client { |config| config.redis = options }
Sidekiq.configure_server do |config|
  config.redis = options
  config.logger.level = Logger::WARN
  config.options[:poll_interval_average] = 1
end

class Send
  include Sidekiq::Worker

  def perform(number, held = false)
    App.record("begun", number) if held
    sleep 0.02 while held && !App.released?
    App.record("done", number)
  end
end

class Flaky
  include Sidekiq::Worker
  sidekiq_options retry: 2
  sidekiq_retry_in { 1 }

  def perform
    App.record("tried", 0)
    raise "try again" if App.jobs("tried").size < 2
  end
end

# For large/sidekiq.rb
class Letter
  include Sidekiq::Worker
  sidekiq_retry_in { 86_400 }

  def perform(number, text)
    raise RuntimeError, "try again", [] if (number % 10).zero? && !App.released?

    App.equal text.size, 1000
    App.record("done", number)
  end
end

# For budgets/sidekiq-quota.rb. Every tenth job fails once.
class ShakyLetter
  include Sidekiq::Worker
  sidekiq_retry_in { 1 }

  def perform(number, _text)
    if (number % 10).zero? && !App.jobs("tried").include?(number)
      App.record("tried", number)
      raise RuntimeError, "try again", []
    end
    App.record("done", number)
  end
end
