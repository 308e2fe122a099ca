"""Counts the instructions and allocations of a SET and a GET, and the system calls and messages of a round of
replication. Fails if a count is 10 % above the budget.

  make budget                    compares the counts per request with tests/budget/budget.json
  make budget ARGS=--update      writes the new counts to that file, for this compiler
  make budget ARGS='-m long'     the 25 functions with most instructions, for SET and for GET: their own, and with what they call

The program (build/release/budget) runs everything between the bytes of a request and those of its
reply except disk, network and clock: RESP, commands, Raft, codec, state machine (tests/budget/memory_cluster.hpp).
Callgrind counts the instructions, and the program itself counts allocations. The counts do not depend on the load
of the machine, but on the compiler and the libraries, so each major version of a compiler has its own section in
the file. Without such a section, the counts are printed, and the test is skipped.

A round is counted by strace on three real nodes (SESHAT_BIN, ./seshat; tests/budget/real_nodes.py). Each version of
gRPC has a section for it. docs/testing.md explains what to do about a regression.
"""

import json
import os
import platform
import re
import subprocess
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from catch2 import BUILD, ROOT

from . import real_nodes

PROGRAM = BUILD / "budget"
BUDGET = ROOT / "tests/budget/budget.json"
ROOM = 0.10
LOADS = {
    "SET": ["--load", "set"],
    "SET, of 16": ["--load", "set", "--batch", "16"],
    "SET, a follower": ["--load", "set", "--member", "follower"],
    "SET, of 16, a follower": ["--load", "set", "--batch", "16", "--member", "follower"],
    "GET": ["--load", "get"],
    "GET, of 16": ["--load", "get", "--batch", "16"],
}
ROUND_FIGURES = ["system calls", "messages out", "messages in"]
PROFILED = ["SET", "GET"]
PROFILE_LINES = 25
NAME_WIDTH = 100
# The C library has a memcpy for each family of processors. The plain one is everywhere.
PLAIN_LIBRARY = {"GLIBC_TUNABLES": "glibc.cpu.hwcaps=-AVX2,-AVX512F,-AVX512VL,-ERMS"}


# ---- Counting ------------------------------------------------------------------------------------


def run(name, valgrind):
    """One load: what the program says of itself, and instructions by function."""
    command = [PROGRAM, *LOADS[name]]
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "callgrind.out")
        if valgrind:
            measured = "--toggle-collect=seshat_budget_measured"
            command = [valgrind, "--tool=callgrind", "-q", measured, f"--callgrind-out-file={file}", *command]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, env=os.environ | PLAIN_LIBRARY)
        if done.returncode != 0:
            raise RuntimeError(f"{name}: {done.stderr.strip()[-2000:]}")
        return json.loads(done.stdout), *(instructions(file) if valgrind else (Counter(), Counter()))


def instructions(file):
    """Of each function in an output file of callgrind: its own, and those of what it calls."""
    names, own, called = {}, Counter(), Counter()
    function, counts, total = None, own, 0
    for line in file.read_text().splitlines():
        if found := re.match(r"(fn|cfn)=\((\d+)\)(?: (.*))?$", line):
            kind, number, name = found.groups()
            if name is not None:
                names[number] = re.sub(r"'\d+$", "", name)  # 'n: n levels into itself
            if kind == "fn":
                function = names[number]
        elif line.startswith("calls="):
            counts = called  # the next line has what that call cost
        elif found := re.match(r"[+*-]?\d* (\d+)$", line):
            counts[function] += int(found[1])
            counts = own
        elif line.startswith("summary: "):
            total = int(line.split()[1])
    if total == 0 or total != sum(own.values()):
        raise RuntimeError(f"callgrind counted {total} instructions, its functions have {sum(own.values())}")
    return own, called


def measure(names, valgrind):
    """All loads, side by side: they do not disturb each other."""
    with ThreadPoolExecutor(os.cpu_count() or 1) as pool:
        return dict(zip(names, pool.map(lambda name: run(name, valgrind), names)))


def a_request(about, own, _):
    """The figures of one load; without valgrind, only one of them."""
    figures = {"allocations": round(about["allocations"] / about["requests"], 2)}
    if own:
        figures["instructions"] = round(sum(own.values()) / about["requests"])
    return figures


# ---- Comparing -----------------------------------------------------------------------------------


def change_of(figure, allowed):
    """In parts of what is allowed. Where that is nothing, any more is too much."""
    if allowed == 0:
        return 0.0 if figure == 0 else float("inf")
    return figure / allowed - 1


def compare(counted, allowed, section):
    """Prints each count with its budget."""
    print(f"{'':38}{'counted':>10}{'budget':>10}{'change':>9}")
    above = []
    for name, figures in counted.items():
        for what, figure in figures.items():
            budget = allowed[name][what] if allowed else figure
            change = change_of(figure, budget)
            print(f"{name:24}{what:14}{figure:>10,}{budget:>10,}{change:>+8.1%}{'  below: tighten' * (change < -ROOM)}")
            above += [f"{name}: {what}"] * (change > ROOM)
    if not allowed:
        pytest.skip(f"the budget has no section for {section}; `make budget ARGS=--update` adds it")
    assert not above, "see \"Find a regression\" in docs/testing.md"


def section_name(about):
    return f"{about['compiler']}, {about['machine']}"


def section_of(name, new=None):
    """Of the file. `new` replaces it first."""
    budget = json.loads(BUDGET.read_text()) if BUDGET.exists() else {}
    if new:
        budget[name] = new
        BUDGET.write_text(json.dumps(dict(sorted(budget.items())), indent=2) + "\n")
        print(f"{BUDGET.relative_to(ROOT)}: {name}")
    return budget.get(name, {})


@pytest.mark.nightly
def test_a_request(options):
    measured = measure(list(LOADS), "valgrind")
    about, counted = measured["SET"][0], {name: a_request(*one) for name, one in measured.items()}
    if not about["release"]:
        pytest.skip("this is no release build")
    section = section_of(section_name(about), {"libraries": about["libraries"], "a request": counted} if options.update else None)
    print(f"the budget was counted with {section.get('libraries')}; here it is {about['libraries']}")
    compare(counted, section.get("a request"), section_name(about))


@pytest.mark.alone
def test_a_round(options):
    try:
        calls = real_nodes.measure()
    except real_nodes.CannotTrace as error:
        pytest.skip(str(error))
    counted = {node: {what: round(count, 2) for what, count in zip(ROUND_FIGURES, (its.total(), its["sendmsg"], its["recvmsg"]))}
               for node, its in calls.items()}  # fmt: skip
    version = subprocess.run(["pkg-config", "--modversion", "grpc++"], capture_output=True, text=True).stdout.strip()
    for node, its in calls.items():
        print(f"{node}: " + ", ".join(f"{count:.1f} {name}" for name, count in its.most_common() if count >= 0.05))
    name = f"gRPC {version}, {platform.machine()}"
    compare(counted, section_of(name, counted if options.update else None), name)


# ---- Looking closer ------------------------------------------------------------------------------


def short(function):
    """A function's name, as one line can hold it."""
    while (without := re.sub(r"<[^<>]*>", "", function)) != function:
        function = without
    function = re.sub(r"seshat::|std::__cxx11::|\bbasic_(?=string)|\(anonymous namespace\)::| \[[^]]*\]", "", function)
    return function if len(function) <= NAME_WIDTH else function[: NAME_WIDTH - 3] + "..."


def print_most(counts, requests, total):
    for function, count in counts.most_common(PROFILE_LINES):
        print(f"{count / requests:>9,.0f} {count / total:>6.1%}  {short(function)}")


def profile(name, about, own, called):
    total, requests = sum(own.values()), about["requests"]
    print(f"\n{name}: {total / requests:,.0f} instructions a request; by the function that they are in")
    print_most(own, requests, total)
    print(f"\n{name}: functions of ours, with all that they call")
    ours = {function for function in own if "seshat::" in function and "seshat::budget::" not in function}
    print_most(Counter({function: own[function] + called[function] for function in ours}), requests, total)


@pytest.mark.long
@pytest.mark.parametrize("name", PROFILED)
def test_profile(name):
    about, own, called = run(name, "valgrind")
    assert own
    profile(name, about, own, called)
