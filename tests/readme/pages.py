"""Reads the commands of a page, and compares their output with what the page shows."""

import re


class Wrong(Exception):
    """The output differs from the page."""


class Skipped(Exception):
    """Says why a page can't be tested on this machine."""


def blocks(text):
    """The fenced blocks of a page: language, lines."""
    found = re.finditer(r"^```(\w*)\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    return [(block[1], block[2].splitlines()) for block in found]


def commands(lines):
    """The commands of a console block, each with the output that follows it."""
    result = []
    for line in lines:
        if line.startswith("$ "):
            result.append((line[2:], []))
        else:
            result[-1][1].append(line)
    return result


def shape(line, exact):
    """The part of a line that must match."""
    line = " ".join(line.split())
    line = re.sub(r"^(node .*) leads$", r"\1", line)  # any node may lead
    line = re.sub(r"\b\d+/[0-9A-F]{7,8}\b", "0/0", line)  # a position in the WAL of PostgreSQL
    return line if exact else re.sub(r"\b[0-9a-f]{16}\b|\d+(\.\d+)?([kMG]?B\b)?", "#", line)


def matches(shown, printed, exact=False):
    return [shape(line, exact) for line in shown] == [shape(line, exact) for line in printed]


def differ(command, shown, printed):
    text = "\n    ".join
    return Wrong(f"$ {command}\n  the page shows\n    {text(shown)}\n  it printed\n    {text(printed)}")


# Code within a sentence is a command if it has this form.
INLINE_COMMAND = re.compile(
    r"([A-Z_]+=\S+ )*(sudo |\./)?"
    r"(seshat|make|apt|systemctl|journalctl|curl|openssl|docker|kubectl|cp|grep|redis-cli|psql|pg_\w+) ")
# Other tests, and `make install`, which tests/install runs.
OTHER_TEST = re.compile(r"make (\w+-test\b|install$)")


def words(command):
    return command.removeprefix("sudo ").removeprefix("./").split()


class Page:
    """All that a page tells its reader to type. A block of SQL or TOML counts as one command."""

    def __init__(self, text):
        self.text = " ".join(text.split())
        self.shown = {}  # command -> its output, or None if the page shows none
        self.taken = set()
        for language, lines in blocks(text):
            if language == "console":
                self.shown.update(commands(lines))
            elif language == "sh":
                self.shown.update((re.sub(r"\s+# .*", "", line), None) for line in lines)
            elif language != "text":
                self.shown["\n".join(lines)] = None
        prose = re.sub(r"^```.*?^```$", "", text, flags=re.MULTILINE | re.DOTALL)
        inline = {" ".join(code.split()) for code in re.findall(r"`([^`]+)`", prose)}
        self.inline = {code for code in inline - set(self.shown)
                       if INLINE_COMMAND.match(code) and not OTHER_TEST.match(code)}  # fmt: skip

    def take(self, start):
        """The command that is `start`, or else the only one that begins with it."""
        known = [*self.shown, *self.inline]
        found = [start] if start in known else [command for command in known if command.startswith(start)]
        if len(found) != 1:
            raise Wrong(f"the test expects one command that begins with `{start}`, and the page has {len(found)}")
        self.taken.add(found[0])
        return found[0]

    def quote(self, text):
        """Returns `text`, which the page must contain. For instructions that are not commands."""
        if text not in self.text:
            raise Wrong(f"the test expects the page to say: {text}")
        return text

    def not_taken(self):
        """A sentence may name a command by its first words, as in `seshat leave`."""
        named = {code for code in self.inline for command in self.taken
                 if words(command)[: len(words(code))] == words(code)}  # fmt: skip
        return sorted({*self.shown, *self.inline} - self.taken - named)


def edit_settings(file, toml):
    """Changes a copy of seshat.toml.example as a person does: each setting of `toml` replaces its line there."""
    text, section = file.read_text(), 0
    for found in re.finditer(r"^\[\w+\]$|^(\w+) = (\[$.*?^\]|[^\n]*)", toml, re.MULTILINE | re.DOTALL):
        if not found[1]:
            section = text.index(f"\n{found[0]}\n") + len(found[0])
            continue
        line = re.compile(rf"^(# ?)?{found[1]} = .*$|^\[", re.MULTILINE).search(text, section)
        if not line or line[0] == "[":
            raise Wrong(f"{file.name} has no line for {found[0]}")
        text = text[: line.start()] + found[0] + text[line.end() :]
    file.write_text(text)
