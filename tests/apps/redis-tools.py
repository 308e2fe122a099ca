"""People type commands into redis-cli, and measure with redis-benchmark."""

import re
import subprocess

from app import DATABASE, done, equal, eventually, kill_leader, node, step


def run(*command, typed=""):
    ended = subprocess.run(command, input=typed, capture_output=True, text=True, timeout=60)
    if ended.returncode or ended.stderr:
        raise AssertionError(f"{' '.join(command)}: {ended.stderr.strip() or ended.stdout.strip()}")
    return ended.stdout.splitlines()


def cli(number, *arguments, typed=""):
    return run("redis-cli", "-p", str(node(number)[1]), "-n", str(DATABASE), *arguments, typed=typed)


step("redis-cli runs commands, one or many")
equal(cli(0, "SET", "greeting", "hello world"), ["OK"])
equal(cli(1, "-e", "GET", "greeting"), ["hello world"])
equal(cli(2, typed="INCRBY visits 5\nEXPIRE visits 100\nMGET visits none\n"), ["5", "1", "5", ""])

step("redis-cli finds keys, and inserts many at once")
commands = "".join(f"SET key:{number} {number}\r\n" for number in range(1000))
equal(cli(0, "--pipe", typed=commands)[-1], "errors: 0, replies: 1000")
wanted = ["key:99", *(f"key:{number}" for number in range(990, 1000))]
equal(sorted(cli(1, "--scan", "--pattern", "key:99*")), wanted)

step("redis-benchmark measures")
for number in range(3):
    lines = run("redis-benchmark", "-p", str(node(number)[1]), "-t", "ping_mbulk,set,get,incr", "-n", "1000",
                "--dbnum", str(DATABASE), "-c", "10", "--csv")
    rates = re.findall(r'^"(\w+)","([\d.]+)"', "\n".join(lines), re.MULTILINE)
    equal(sorted(name for name, _ in rates), ["GET", "INCR", "PING_MBULK", "SET"])
    equal(all(float(rate) > 0 for _, rate in rates), True)

step("all is there after the leader was killed")
kill_leader()
eventually(lambda: cli(0, "-e", "GET", "greeting"), ["hello world"])
eventually(lambda: cli(1, "-e", "INCR", "visits"), ["6"])
done()
