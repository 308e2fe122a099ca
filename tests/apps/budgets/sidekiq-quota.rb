# Sidekiq in a database whose quota is full: see ../budgets_test.py.

require "json"
require "sidekiq/api"
require_relative "../support/sidekiq_jobs"

MAX_JOBS = 50_000 # far more than fit
JOB = JSON.parse(ENV.fetch("APP_CASE"))["trouble"] == "jobs fail once" ? ShakyLetter : Letter

def add(number)
  JOB.perform_async(number, "x" * 1000)
  App.record("added", number)
end

# Returns the number of the job that was refused.
def add_until_refused
  MAX_JOBS.times do |number|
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
  spawn("sidekiq", "-r", File.join(__dir__, "../support/sidekiq_jobs.rb"), "-c", "10", in: File::NULL, out: :err)
  await_all_jobs

  App.step "new jobs are accepted and finished"
  100.times { |i| add(added + i) }
  await_all_jobs
end
