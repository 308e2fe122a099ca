# What the Ruby applications share, as app.py for Python: app.py says what they print for `run`.

$stdout.sync = true

module App
  LIMIT_S = ENV.fetch("APP_LIMIT_S").to_i # for every wait, including elections

  def self.addresses(name)
    ENV.fetch(name).split.map { |text| text.split(":") }.map { |host, port| { host: host, port: port.to_i } }
  end

  NODES = addresses("APP_NODES") # the leader is the last one
  SENTINELS = addresses("APP_SENTINELS")
  DATABASE = ENV.fetch("APP_DATABASES").split.first.to_i
  LOGIN = ENV.key?("APP_USER") ? "#{ENV['APP_USER']}:#{ENV.fetch('APP_PASSWORD')}@" : ""
  RECORD = File.join(ENV.fetch("APP_DIRECTORY"), "record")
  RELEASED = File.join(ENV.fetch("APP_DIRECTORY"), "released")

  module_function

  # Numbers wrap around if there are fewer nodes. Of three nodes, only the last one is killed.
  def url(number)
    node = NODES[number % NODES.size]
    "redis://#{LOGIN}#{node[:host]}:#{node[:port]}/#{DATABASE}"
  end

  def step(claim)
    puts "step #{claim}"
  end

  def kill_leader
    puts "kill leader"
    $stdin.gets
  end

  def equal(found, expected)
    raise "expected #{expected.inspect}, found #{found.inspect}" unless found == expected
  end

  def now
    Process.clock_gettime(Process::CLOCK_MONOTONIC)
  end

  # Repeats the block, also after errors, until it returns what is wanted.
  def eventually(wanted = true)
    deadline = now + LIMIT_S
    loop do
      begin
        found = yield
        return if found == wanted

        problem = "expected #{wanted.inspect}, found #{found.inspect}"
      rescue StandardError => e
        problem = e
      end
      raise problem if now > deadline

      sleep 0.05
    end
  end

  # Jobs that are held wait for this.
  def release
    File.write(RELEASED, "")
  end

  def released?
    File.exist?(RELEASED)
  end

  # Workers write what they did to a file, because the store is what is tested.
  def record(state, number)
    File.write(RECORD, "#{state} #{number}\n", mode: "a")
  end

  # The sorted numbers of jobs in that state.
  def jobs(state = "done")
    lines = File.exist?(RECORD) ? File.readlines(RECORD, chomp: true).map(&:split) : []
    lines.select { |word, _| word == state }.map { |_, number| number.to_i }.sort
  end

  # The whole application.
  def main
    yield
    puts "done"
  rescue StandardError, ScriptError => e
    warn e.full_message(highlight: false)
    puts "failed #{e.class}: #{e.message.gsub("\n", " | ")}"
    exit 1
  end
end
