"""Follows a page as its reader does: types its commands, and looks at the results."""

import contextlib
import os
import re
import subprocess

from waiting import eventually

from .pages import Page, Wrong, differ, matches, shape
from .terminal import PATIENCE_S, Terminal

LONGEST_COMMAND_S = 10 * PATIENCE_S  # `make deb` on a busy machine


class Reader:
    """type(), start() and skip() name a command of the page by its beginning, and use the text of the page.

    `where` replaces the placeholders of a command, as in {"ID": 3}. A step that fails raises Wrong, and so ends
    the page: the later steps depend on it.
    """

    def __init__(self, text, folder, report):
        self.page = Page(text)
        self.folder = folder
        self.report = report
        self.terminals = []

    def type(self, start, where=None, **expected):
        """Runs a command of the page. See run() for `expected`."""
        command = self.page.take(start)
        output = self.run(fill(command, where), shown=self.page.shown.get(command), **expected)
        self.report.passes()
        return output

    def start(self, start, where=None):
        """Runs a command of the page that starts nodes, in a terminal of its own."""
        terminal = self.open_terminal(fill(self.page.take(start), where))
        terminal.wait_until_ready()
        self.report.passes()
        return terminal

    def skip(self, start, why):
        self.report.skips(f"`{self.page.take(start)}`: {why}")

    def run(self, command, prints="", exit_code=0, repeat=False, shown=None, **how):
        """Runs any command, and returns its output, in which the regular expression `prints` must be found.

        With `repeat`, the command may fail until a node has caught up. See execute() for `how`.
        """
        results = []

        def is_right():
            code, output = self.execute(command, **how)
            results[:] = code, output
            fits = shown is None or is_same_output(command, shown, output.splitlines())
            return code == exit_code and fits and re.search(prints, output, re.MULTILINE)

        right = eventually(is_right, 2 * PATIENCE_S, pause_s=0.1) if repeat else is_right()
        code, output = results
        self.report.show(command, output.splitlines())
        if not right:
            expected = shown or [f"exit code {exit_code}", *[f"... {prints} ..."] * bool(prints)]
            raise differ(command, expected, [f"exit code {code}", *output.splitlines()])
        return output

    def execute(self, command, on=None, keys="", env=None):
        """Returns exit code and output. `on` is another machine, and `keys` is the standard input."""
        # redis-cli prints the types of replies only to a terminal.
        env = {**os.environ, "FAKETTY": "1", "PSQLRC": os.devnull, **(env or {})}
        shell = on.shell(self.folder) if on else ["env", f"PATH={self.folder}:{env['PATH']}", "bash", "-c"]
        try:
            done = subprocess.run([*shell, command], cwd=self.folder, input=keys, stdout=subprocess.PIPE,
                                  stderr=subprocess.STDOUT, text=True, env=env, timeout=LONGEST_COMMAND_S,
                                  check=False)  # fmt: skip
        except subprocess.TimeoutExpired:
            raise Wrong(f"$ {command}\n  did not end within {LONGEST_COMMAND_S} s") from None
        return done.returncode, done.stdout

    def open_terminal(self, command):
        self.report.show(command, [])
        log = self.folder / f"terminal-{len(self.terminals)}.log"
        self.terminals.append(Terminal(f"PATH=$PWD:$PATH; {command}", self.folder, log))
        return self.terminals[-1]

    def close_terminals(self):
        while self.terminals:
            self.terminals.pop().interrupt()


def fill(command, where):
    for placeholder, value in (where or {}).items():
        if placeholder not in command:
            raise Wrong(f"the test expects {placeholder} in `{command}`")
        command = command.replace(placeholder, str(value))
    return command


def is_same_output(command, shown, printed):
    """Any node may have any role, so the rows of the tables of `seshat` may be in another order."""
    if command.startswith("./seshat"):
        return sorted(shape(line, False) for line in shown) == sorted(shape(line, False) for line in printed)
    return matches(shown, printed, exact=True)


@contextlib.contextmanager
def reading(text, folder, report):
    """Yields a Reader. At the end, every command of the page must have been run or skipped."""
    reader = Reader(text, folder, report)
    try:
        yield reader
    finally:
        reader.close_terminals()
    for command in reader.page.not_taken():
        report.fails(f"the test neither runs nor skips `{command}`")
