"""Runs everything that docs/learn tells a learner to run, and compares it with what the pages show.

In a page, a `console` block has a command and what it prints. A `scene` block is played by the lab, and so is
the scene of a lesson after a change that the page describes: <!-- play 5-old-terms: a sed expression -->. A
`text` block shows more of what was printed last. A line with only ... stands for any number of lines. The times
in the first column may differ.

For the exercises, tests/learn/answers has functions as learners may write them: `right` ones, which the lab
has to accept, and `wrong` ones, in which it has to find the mistake. All are compiled into one program.
"""

import os
import re
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from scripts.learn.functions import definition

ROOT = Path(__file__).resolve().parents[2]

PAGES = ROOT / "docs/learn"
EXERCISES = PAGES / "exercises"
ANSWERS = ROOT / "tests/learn/answers"
PATIENCE_S = 900
ALL_ANSWERS = sorted(ANSWERS.glob("*/*.txt"))
pytestmark = pytest.mark.xdist_group("learn")


class Wrong(Exception):
    """A page shows something else than what happens."""


def run(command, **options):
    done = subprocess.run(command, capture_output=True, text=True, cwd=ROOT, timeout=PATIENCE_S, **options)
    return done.returncode, done.stdout, done.stderr


@pytest.fixture(autouse=True, scope="module")
def compile_lab():
    flags = {**os.environ, "CXXFLAGS": "-Wall -Wextra -Wpedantic -Werror"}
    status, _, errors = run(["scripts/learn/lesson", "--commands"], env=flags)
    if status != 0:
        raise Wrong(errors)


# ---- Pages ---------------------------------------------------------------------------------------


def without_time(line):
    return re.sub(r"^ +\d+ ms  ", "        ms  ", line.rstrip())


def find(part, lines, start):
    """Where `part` ends in `lines`, after `start`; None: it is not there."""
    for at in range(start, len(lines) - len(part) + 1):
        if lines[at : at + len(part)] == part:
            return at + len(part)
    return None


def compare(shown, output):
    if "NOT AS EXPECTED" in output:
        raise Wrong(output)
    lines = [without_time(line) for line in output.splitlines()]
    at = 0
    for part in re.split(r"^\.\.\.\n", "\n".join(shown) + "\n", flags=re.MULTILINE):
        part = [without_time(line) for line in part.splitlines()]
        if not any(part):
            continue
        at = find(part, lines, at)
        if at is None:
            shown = "\n".join(part)
            raise Wrong(f"the page shows this:\n{shown}\n\nbut this is printed:\n{output}")


def play(scene):
    """A scene that a page shows may end with an error; the page shows the error, too."""
    with tempfile.NamedTemporaryFile("w", suffix=".scene") as file:
        file.write("\n".join(scene) + "\n")
        file.flush()
        _, output, errors = run(["scripts/learn/lesson", file.name])
    if "is no command" in errors:
        raise Wrong(errors)
    return output


def changed(scene, expression):
    return run(["sed", "-e", expression, f"docs/learn/scenes/{scene}.scene"])[1].splitlines()


# These two lessons compile the lab again, with a deliberate bug.
@pytest.mark.parametrize("page", [pytest.param(page, marks=[pytest.mark.nightly] * page.stem.startswith(("5-", "8-")), id=page.stem)
                                  for page in sorted(PAGES.glob("*.md"))])  # fmt: skip
def test_page(page):
    output = ""
    pieces = re.compile(r"^```(\w+)\n(.*?)^```$|^<!-- play ([\w-]+): (.*) -->$", re.MULTILINE | re.DOTALL)
    for language, block, scene, expression in pieces.findall(page.read_text()):
        lines = block.splitlines()
        if language == "console":
            status, output, errors = run(shlex.split(lines[0].removeprefix("$ ")))
            if status != 0:
                raise Wrong(f"{lines[0]} ended with {status}:\n{output}{errors}")
            compare(lines[1:], output)
        elif language == "text":
            compare(lines, output)
        else:
            output = play(lines if language == "scene" else changed(scene, expression))


def test_links():
    status, output, _ = run([sys.executable, "-B", "scripts/learn/links"])
    if status != 0:
        raise Wrong(output)


def test_real_nodes():
    for lesson in "23":
        status, output, errors = run(["scripts/learn/lesson", lesson, "--real"])
        if status != 0 or "OK" not in output:
            raise Wrong(output + errors)


# ---- Exercises -----------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    """A lab whose raft.hpp has all answers. The variable LEARN_ANSWER chooses one by its number."""
    source = (ROOT / "include/seshat/raft.hpp").read_text()
    folder = tmp_path_factory.mktemp("lab")
    for number, answer in enumerate(ALL_ANSWERS, 1):
        task = (EXERCISES / answer.parent.name / "task.txt").read_text()
        _, body, _ = definition(source, task.splitlines()[0])
        is_void = " void " in source[source.rindex("\ninline ", 0, body) : body]
        end = "return;" if is_void else ""
        text = f"  if (learn_answer == {number}) {{\n{answer.read_text()}  {end}}}\n"
        source = source[:body] + text + source[body:]
    chosen = 'inline const int learn_answer = std::atoi(std::getenv("LEARN_ANSWER"));\n'
    source = source.replace("namespace seshat::raft {\n", "namespace seshat::raft {\n" + chosen, 1)
    (folder / "seshat").mkdir()
    (folder / "seshat/raft.hpp").write_text(source)
    command = [*shlex.split(os.environ.get("CXX", "c++")), "-std=c++23", "-O0", f"-I{folder}", "-Iinclude",
               "docs/learn/lab/main.cpp", "-o", str(folder / "lab")]  # fmt: skip
    status, _, errors = run(command)
    if status != 0:
        raise Wrong(errors[:3000])
    return folder / "lab"


@pytest.mark.long
@pytest.mark.parametrize("answer", ALL_ANSWERS, ids=lambda answer: f"{answer.parent.name}-{answer.stem}")
def test_answer(lab, answer):
    number, exercise, is_right = ALL_ANSWERS.index(answer) + 1, answer.parent.name, answer.stem == "right"
    scenes = sorted(str(path) for path in (EXERCISES / exercise).glob("*.scene"))
    failed = lab.parent / f"failed-{number}.scene"
    status, output, errors = run([lab, "--judge", failed, *scenes], env={**os.environ, "LEARN_ANSWER": str(number)})
    if status not in (0, 1) or (status == 0) != is_right:
        raise Wrong(f"the judge ended with {status}:\n{output}{errors}")


@pytest.mark.parametrize("exercise", sorted(path.parent.name for path in EXERCISES.glob("*/task.txt")))
def test_task(exercise, folder):
    """The learner's file is made, and names the task."""
    status, output, errors = run(["scripts/learn/exercise", exercise, "--folder", folder])
    if status != 0 or "YOUR TURN" not in (folder / exercise / "seshat/raft.hpp").read_text():
        raise Wrong(output + errors)


@pytest.mark.long
def test_unsolved_exercise(folder):
    """A function that is not written yet fails, and the learner gets a scene that shows why."""
    command = ["scripts/learn/exercise", "vote", "--folder", folder / "unsolved"]
    run(command)  # writes the task
    status, output, errors = run(command)
    if status != 1 or "/vote/failed.scene" not in output:
        raise Wrong(output + errors)
