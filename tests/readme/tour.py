"""README.md and docs/guide.md: runs their blocks from top to bottom."""

import os
import re
import shutil
import signal
import subprocess

from waiting import eventually

from .pages import Wrong, blocks, commands, differ, matches, shape
from .terminal import PATIENCE_S, Terminal

# These commands run until Ctrl-C. They also stop the nodes that were started before.
BEGINS = re.compile(r"make (run|cluster)\b|\./seshat --internal-addr")
JOINS = re.compile(r"\./seshat join ")
# These commands can be repeated until a node has caught up, or has noticed that others are gone.
TAKES_A_MOMENT = re.compile(r"\./seshat (members|status|transfer-leader|top)|redis-cli -p 6379 set greeting alone")


class Tour:
    def __init__(self, folder, report):
        self.folder = folder
        self.report = report
        self.terminals = []

    def close(self):
        while self.terminals:
            self.terminals.pop().interrupt()

    def run(self, command, shown):
        """Runs one command of a page, and checks its output."""
        if command in BEFORE:
            BEFORE[command](self)
        if BEGINS.match(command):
            self.close()
        if BEGINS.match(command) or JOINS.match(command):
            return self.start(command, shown)
        printed = []

        def same():
            printed[:] = self.ask(command).splitlines()
            if "uniq -f1 -c" in command:
                return all(any(matches([line], [one]) for one in shown) for line in printed)
            return matches(shown, printed, exact=command.startswith("redis-cli"))

        fits = eventually(same) if TAKES_A_MOMENT.match(command) else same()
        self.report.show(command, printed)
        if not fits:
            raise differ(command, shown, printed)

    def ask(self, command):
        # redis-cli prints the types of replies only to a terminal.
        env = {**os.environ, "FAKETTY": "1"} if command.startswith("redis-cli") else None
        # Pass the command through stdin. As an argument, `pgrep -f` would find it.
        done = subprocess.run(
            ["bash"], input=command, cwd=self.folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            text=True, env=env, timeout=3 * PATIENCE_S, check=False)  # fmt: skip
        return done.stdout

    def run_in_terminal(self, command):
        log = self.folder / f"terminal-{len(self.terminals)}.log"
        self.terminals.append(Terminal(command, self.folder, log))
        return self.terminals[-1]

    def start(self, command, shown):
        self.report.show(command, [])
        terminal = self.run_in_terminal(command)
        if not shown:
            terminal.wait_until_ready()
        terminal.shows(shown)

    def terminal_shows(self, shown):
        """Checks the output that the guide quotes from `make cluster`. "..." stands for any text.

        Any node may become the leader, and `make cluster` may miss a short election.
        """
        shown = [line for line in shown if not re.search(r" no leader$| leads, at ", line)]

        def missing():
            printed = [shape(line, False) for line in self.terminals[0].lines()]
            return [line for line in shown if not any(
                there.startswith(shape(line.removesuffix("..."), False)) for there in printed)]  # fmt: skip

        if not eventually(lambda: not missing()):
            raise differ(self.terminals[0].command, missing(), self.terminals[0].lines())


# ---- Steps that the pages describe in words ------------------------------------------------------------


def start_node_2_again(tour):
    """Uses the command that `make cluster` has printed."""
    lines = tour.terminals[0].lines()
    again = next(line.split("again: ")[1] for line in lines if "to start it again: " in line)
    tour.run_in_terminal(again)
    if not eventually(lambda: re.search(r"^ +2 .* 0 .* active$", tour.ask("./seshat status"), re.MULTILINE)):
        raise Wrong(f"$ {again}\n  the node did not catch up: {tour.ask('./seshat status')}")


def node_3_dies_with_its_disk(tour):
    info = tour.ask("redis-cli -p 6381 info server")
    os.kill(int(re.search(r"process_id:(\d+)", info)[1]), signal.SIGKILL)
    shutil.rmtree(tour.folder / "data-3")


BEFORE = {
    "rm -r data-2 data-4": Tour.close,
    "kill -9 $(pgrep -f 'seshat-cluster/node-[23].toml'); sleep 2": start_node_2_again,
    "./seshat leave 3": node_3_dies_with_its_disk,
}


def checks(tour, text):
    """Yields all checks in the order of the page, as a function and its arguments."""
    for language, lines in blocks(text):
        if language == "sh":
            starts = [line.split("#")[0].strip() for line in lines]
            yield from ((tour.run, command, []) for command in starts if BEGINS.match(command))
        elif language == "console":
            yield from ((tour.run, command, shown) for command, shown in commands(lines))
        elif language == "text":
            yield tour.terminal_shows, lines


def follow(text, folder, report):
    tour = Tour(folder, report)
    try:
        for check, *arguments in checks(tour, text):
            try:
                check(*arguments)
                report.passes()
            except Wrong as wrong:
                report.fails(wrong)
    finally:
        tour.close()
