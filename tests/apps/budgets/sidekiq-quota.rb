# Sidekiq in a database whose quota is full: see ../budgets_test.py.

require "json"
require "sidekiq/api"
require_relative "../support/sidekiq_jobs"

MAX_JOBS = 50_000 # far more than fit
CASE = JSON.parse(ENV.fetch("APP_CASE"))
JOB = CASE["trouble"] == "jobs fail once" ? ShakyLetter : Letter

def add(number)
  JOB.perform_async(number, "x" * 1000)
  App.record("added", number)
end

# Returns the number of the job that was refused.
def add_until_refused(first = 0)
  (first...MAX_JOBS).each do |number|
    add(number)
  rescue Redis::CommandError => e
    return number if e.message.match?(/\bOOM /)

    raise
  end
  raise "no job was refused"
end

def await_all_jobs
  App.eventually([]) { App.jobs("added") - App.jobs("done") }
end

App.main do
  App.release
  App.step "jobs are added until one is refused"
  added = add_until_refused
  App.equal Sidekiq::Queue.new.size, added

  App.step "the workers finish all jobs"
  login = CASE["stays_full"] ? { "APP_USER" => "worker" } : {}
  spawn(login, "sidekiq", "-r", File.join(__dir__, "../support/sidekiq_jobs.rb"), "-c", "10", in: File::NULL, out: :err)
  # Job 0 fails once, so it is done when Sidekiq has moved it to the retry set and back.
  added = add_until_refused(added) while CASE["stays_full"] && !App.jobs("done").include?(0)
  await_all_jobs

  App.step "new jobs are accepted and finished"
  100.times { |i| add(added + i) }
  await_all_jobs
end
