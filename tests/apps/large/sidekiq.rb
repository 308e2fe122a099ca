# Sidekiq with many jobs: see ../large_test.py.

require "sidekiq/api"
require_relative "../support/sidekiq_jobs"

JOBS = ENV.fetch("APP_JOBS").to_i

def half(first)
  { "class" => Letter, "args" => Array.new(JOBS / 2) { |i| [first + i, SecureRandom.base64(750)] } }
end

def await_idle
  App.eventually([0, 0]) { [Sidekiq::ScheduledSet.new.size, Sidekiq::Queue.new.size] }
end

App.main do
  App.step "the jobs are added"
  Sidekiq::Client.push_bulk(half(0))
  Sidekiq::Client.push_bulk(half(JOBS / 2).merge("at" => Time.now.to_f))
  App.equal [Sidekiq::Queue.new.size, Sidekiq::ScheduledSet.new.size], [JOBS / 2, JOBS / 2]

  App.step "the jobs are processed"
  jobs = File.join(__dir__, "../support/sidekiq_jobs.rb")
  workers = %w[0 sentinel].map { |redis| spawn({ "APP_REDIS" => redis }, "sidekiq", "-r", jobs, "-c", "10", in: File::NULL, out: :err) }
  App.eventually { Sidekiq::RetrySet.new.size >= JOBS / 40 }
  App.kill_leader
  await_idle

  App.step "the failed jobs are retried"
  App.release
  Sidekiq::RetrySet.new.retry_all
  await_idle
  Process.kill("TERM", *workers)
  Process.waitall
  App.equal Sidekiq::RetrySet.new.size, 0

  App.step "a queue and a schedule are cleared"
  Sidekiq::Client.push_bulk(half(0))
  Sidekiq::Client.push_bulk(half(0).merge("at" => Time.now.to_f))
  [Sidekiq::Queue.new, Sidekiq::ScheduledSet.new].each(&:clear)
  await_idle
end
