"""COMMAND DOCS: for every command that both have, Seshat documents the same arguments as Redis.

Summaries, complexities, histories and the names of arguments are each server's own. Commands and arguments that came after Redis 7.4
are left out; their `since` tells them. docs/commands.md has every command of Redis, if only as missing."""

import re
from pathlib import Path

from claims import claim
from resp import Connection, plain

DIFFERENT = {
    "sort": "Redis lists patterns as keys that it does not know",
    "sort_ro": "the same",
}


def check_docs(ports):
    redis, seshat = (documented(port) for port in ports)
    both = sorted(redis.keys() & seshat.keys())
    wrong = [name for name in both if name not in DIFFERENT and redis[name] != seshat[name]]
    claim(both and not wrong, f"{len(both)} commands have the same documentation",
              [f"{name}\n    redis:  {redis[name]}\n    seshat: {seshat[name]}" for name in wrong])
    alike = [name for name in DIFFERENT if redis[name] == seshat[name]]
    claim(not alike, "the documented differences are there", alike)
    newer = [name for name in seshat.keys() - redis.keys()
             if not name.startswith(("seshat.", "sentinel")) and not is_newer(seshat[name])]
    claim(not newer, "commands that Redis 7.4 lacks are newer, SESHAT.*, or those of its Sentinel", newer)
    page = (Path(__file__).parents[2] / "docs/commands.md").read_text()
    there, missing = names_in(page.split("\n## Missing\n"))
    all_names = without_containers(redis)
    forgotten = sorted(all_names - there - missing)
    claim(not forgotten, f"docs/commands.md has all {len(all_names)} commands of Redis", forgotten)
    wrong = sorted(missing & without_containers(seshat))
    claim(not wrong, "commands that it calls missing are missing", wrong)


def without_containers(names):
    """The names as in docs/commands.md, without HELP, and without commands that only have subcommands."""
    containers = {name.split("|")[0] for name in names if "|" in name}
    return {name.replace("|", " ").upper() for name in names if name not in containers and not name.endswith("|help")}


def names_in(sections):
    """For each section of docs/commands.md, the commands in the first columns of its tables."""
    for section in sections:
        cells = re.findall(r"^\| (`.*?`) \|", section, re.MULTILINE)
        usages = [usage.split() for cell in cells for usage in re.findall(r"`([^`]+)`", cell)]
        yield {" ".join(usage[:count]) for usage in usages for count in (1, 2)}


def documented(port):
    """What is compared, by the names of commands and subcommands."""
    connection = Connection(port, 3)
    docs = plain(connection.call("COMMAND", "DOCS"))
    connection.close()
    for command in list(docs.values()):
        docs.update(command.get("subcommands", {}))
    return {name: {"since": command["since"], "group": command["group"],
                   "arguments": known(command.get("arguments", []))} for name, command in docs.items()}


def is_newer(documentation):
    since = documentation.get("since", "0").split(".")
    return [int(number) for number in since[:2]] > [7, 4]


def known(arguments):
    """The arguments that Redis 7.4 knows. Seshat has one key specification for all keys of a command, and does
    not say since when an argument is deprecated."""
    found = []
    for argument in arguments:
        if is_newer(argument):
            continue
        same = {key: value for key, value in argument.items() if key not in ("deprecated_since", "name", "display_text")}
        if "key_spec_index" in same:
            same["key_spec_index"] = 0
        if "arguments" in same:
            same["arguments"] = known(same["arguments"])
        found.append(same)
    return found
