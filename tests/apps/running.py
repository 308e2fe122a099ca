"""Runs one application against the servers of targets.py."""

import contextlib
import glob
import os
import re
import signal
import subprocess
import threading

from .packages import HERE, MODULES

REFUSAL = re.compile(r"(\b(ERR|(?!ECONN)[A-Z]{5,}) \w|unknown command).*")  # such as ERR, MOVED and CLUSTERDOWN
LANGUAGES = {".py": ["/usr/bin/python3", "-B"], ".js": ["node"], ".rb": ["ruby"], ".php": ["php"]}


def run_application(name, directory, server, databases=(0, 1), jobs=0, on_step=None):
    """`jobs`: runs the large form with so many jobs. `on_step` gets the name of each step when it begins."""
    (script,) = glob.glob(os.path.join(HERE, "large" if jobs else "", f"{name}.*"))
    progress = run_script(script, directory, server, databases, 60 + jobs // 50, on_step, APP_JOBS=str(jobs))
    assert progress.leader_was_killed, f"{name} did not ask for another leader"


def run_script(script, directory, server, databases, wait_limit_s=60, on_step=None, **variables):
    """Fails unless the script reports that it is done. Returns its Progress. `variables` are added to its environment."""
    name, extension = os.path.splitext(os.path.basename(script))
    environment = dict(
        os.environ, APP_NODES=" ".join(server.addresses), APP_SENTINELS=" ".join(server.sentinels),
        APP_DATABASES=" ".join(map(str, databases)), APP_DIRECTORY=str(directory), NODE_PATH=os.path.join(MODULES, "node_modules"),
        PYTHONPATH=os.path.join(HERE, "support"), PYTHONDONTWRITEBYTECODE="1", PYTHONWARNINGS="ignore",
        APP_LIMIT_S=str(wait_limit_s), **variables,
    )
    log, progress = directory / "application.log", Progress(on_step or (lambda step: print(f"{name}: {step}")))
    with open(log, "wb") as errors:  # in a session of its own, so that its workers end with it
        process = subprocess.Popen([*LANGUAGES[extension], script], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                   stderr=errors, text=True, cwd=directory, env=environment, start_new_session=True)  # fmt: skip
    timer = threading.Timer(4 * wait_limit_s, end_session, [process])
    timer.start()
    try:
        progress.read(process, server)
    finally:
        timer.cancel()
        end_session(process)
        process.wait()
    assert progress.end == "done", f"{name}: {progress.step}: {progress.end}{last_refusal(log, progress.end)}"
    return progress


class Progress:
    """Reads the progress of an application from the lines that it prints: see support/app.py."""

    def __init__(self, tell_step):
        self.step, self.end, self.leader_was_killed = "it starts", "it ended too early, or took too long", False
        self._tell_step = tell_step

    def read(self, process, server):
        for line in process.stdout:
            word, _, text = line.rstrip("\n").partition(" ")
            if word == "step":
                self.step = text
                self._tell_step(text)
            elif word == "kill":
                server.kill_leader()
                self.leader_was_killed = True
                with contextlib.suppress(BrokenPipeError):  # it has failed, and its next line says why
                    os.write(process.stdin.fileno(), b"killed\n")
            elif word in ("done", "failed"):
                self.end = text or word
                return
            else:
                self.end = f"printed {line!r}"
                return


def end_session(process):
    """Ends a process that began a session, and its children. Call it before wait(), which frees the process id."""
    try:
        os.killpg(process.pid, signal.SIGKILL)
    except ProcessLookupError:
        pass


def last_refusal(log, known):
    """What the server refused last: workers only log it, and the application then waits in vain."""
    if REFUSAL.search(known):
        return ""
    with open(log, errors="replace") as file:
        found = [match[0] for match in map(REFUSAL.search, file) if match]
    return f"; the server said: {found[-1]}" if found else ""
