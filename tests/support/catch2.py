"""Makes a test of pytest from each test case of a Catch2 program. SESHAT_BUILD is the folder of the programs.

EMULATOR, such as qemu-aarch64, runs programs that were built for another processor.
"""

import functools
import os
import re
import shlex
import subprocess
import tempfile
from pathlib import Path

import pytest
from nodes import SESHAT

ROOT = Path(__file__).resolve().parents[2]
BUILD = ROOT / os.environ.get("SESHAT_BUILD", "build/release")
QUICK = {"core_tests": "~[long]~[waits]~[.]", "crash_tests": "[quick]"}  # what `make test` runs
TIMEOUT_S = 3600 if "san" in BUILD.name or "EMULATOR" in os.environ else 600  # then a program hangs
ENDED = re.compile(r"\n==> (passed|failed|skipped): (.*)\n")  # see main.cpp


def run(program, *arguments):
    """Returns the exit code and the output. A pipe would stay open as long as a child of the program lives."""
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        try:
            code = subprocess.call([*shlex.split(os.environ.get("EMULATOR", "")), BUILD / program, *arguments], cwd=ROOT, stdout=output,
                                   stderr=output, env={**os.environ, "SESHAT_BIN": SESHAT, "SESHAT_SHIMS": str(BUILD)},
                                   timeout=TIMEOUT_S)  # fmt: skip
        except subprocess.TimeoutExpired:
            code = f"a timeout of {TIMEOUT_S} s"
        output.seek(0)
        return code, output.read()


@functools.cache
def is_v2(program):
    return "--list-test-names-only" in run(program, "--help")[1]


def names(program, specification):
    listing = ["--list-test-names-only"] if is_v2(program) else ["--list-tests", "--verbosity", "quiet", "--order", "decl"]
    code, output = run(program, *listing, specification)
    found = [line for line in output.splitlines() if line.strip()]
    assert code in (0, min(len(found), 255), len(found) % 256), f"{program} has ended with {code}: {output}"  # v2 returns the count
    return found


class Batch:
    """Test cases that share a process."""

    def __init__(self, program):
        self.program, self._results = program, {}

    def check(self, name, session):
        """The first call runs all selected cases. After a crash, the next call runs the rest."""
        if name not in self._results:
            cases = [item.callspec.params.get("case") for item in session.items if hasattr(item, "callspec")]
            self._run([case[1] for case in cases if case and case[0] is self and case[1] not in self._results])
        verdict, output = self._results[name]
        if verdict == "failed":
            pytest.fail(output, pytrace=False)
        if verdict == "skipped":
            pytest.skip(re.search("skipped: (.*)", output)[1])
        print(output)

    def _run(self, wanted):
        code, output = run(self.program, "--order", "decl", ",".join(re.sub(r'([\\,\[\]*"~]|^-)', r"\\\1", name) for name in wanted))
        *parts, rest = ENDED.split(output)
        self._results |= {name: (verdict, text) for text, verdict, name in zip(*[iter(parts)] * 3)}
        if len(wanted) == 1 and parts:  # other listeners may print after the result
            self._results[wanted[0]] = parts[1], output
        missing = [name for name in wanted if name not in self._results]
        if missing and "failed" not in parts[-2:]:
            self._results[missing[0]] = "failed", f"{rest}\n{self.program} has ended with {code} before the end of this test"
        elif code != 0 and "failed" not in parts:  # a sanitizer has found something
            self._results[wanted[-1]] = "failed", f"{output}\n{self.program} has ended with {code}"


def parametrize(metafunc, program, batch_size):
    """Gives the test a `case` for each test case: its batch and its name. The tags [alone], [waits] and [nightly] become marks."""
    if not (BUILD / program).exists():
        return metafunc.parametrize("case", [pytest.param((Batch(program), ""), id="not built", marks=pytest.mark.quick)])
    tagged = {tag: set(names(program, f"[{tag}]")) for tag in ("alone", "waits", "nightly", "long", "forks", "store")}
    tagged["quick"] = set(names(program, QUICK[program])) if program in QUICK else set()
    cases, batches = [], {}
    for number, name in enumerate(names(program, metafunc.config.option.catch or "~[.]")):
        # Forking is not safe once other tests have started threads.
        is_single = any(name in tagged[tag] for tag in ("alone", "waits", "long", "forks"))
        group = f"{program}-{number}" if is_single else f"{program}-batch-{number // batch_size}"
        # ThreadSanitizer pauses a process at its first races inside gRPC, so the tests of peers must not each have their own.
        if BUILD.name.startswith("tsan") and not any(name in tagged[tag] for tag in ("long", "forks", "store")):
            group = program
        marks = [pytest.mark.xdist_group(group), *(getattr(pytest.mark, tag) for tag in ("alone", "waits", "nightly", "quick") if name in tagged[tag])]
        cases.append(pytest.param((batches.setdefault(group, Batch(program)), name), id=name, marks=marks))
    return metafunc.parametrize("case", cases)
