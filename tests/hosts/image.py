"""Builds the image of scripts/deploy/Dockerfile with buildah, and runs its files without a container runtime.

The base comes from debootstrap. `make deb` replaces the stage that compiles. build/image keeps the base.
"""

import json
import os
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
FOLDER = ROOT / "build/image"
BASE = "docker.io/library/debian:12-slim"


def buildah(*words):
    command = ["buildah", f"--root={FOLDER}/storage", f"--runroot={FOLDER}/run", "--storage-driver=vfs", *map(str, words)]
    return subprocess.check_output(command, text=True, cwd=ROOT).strip()


def make_base():
    container = buildah("from", "scratch")
    script = 'source scripts/fresh-debian.sh; dir=$1; bootstrap bookworm; rm "$dir"/var/cache/apt/archives/*.deb'
    subprocess.run(["bash", "-ec", script, "bash", buildah("mount", container)], cwd=ROOT, check=True)
    buildah("config", "--env", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", container)
    buildah("commit", "--rm", container, BASE)


class Image:
    def __init__(self):
        if os.geteuid() != 0 or not (shutil.which("buildah") and shutil.which("debootstrap")):
            pytest.skip("the image needs root, buildah and debootstrap")
        subprocess.run(["make", "-s", "deb", "VARIANT=release", "DPKG_DEB_COMPRESSOR_TYPE=none"], cwd=ROOT, check=True)
        shutil.copytree(ROOT / "build/deb", FOLDER / "stage/source/build/deb", ignore=shutil.ignore_patterns("root"), dirs_exist_ok=True)
        buildah("rm", "--all")
        if "12-slim" not in buildah("images"):
            make_base()
        buildah("build", "--isolation=chroot", "--format=docker", "--pull-never", f"--build-context=build={FOLDER}/stage",
                "--build-arg=SQL=1", "--tag=seshat", "--file=scripts/deploy/Dockerfile", "scripts/deploy")  # fmt: skip
        buildah("rmi", "--prune")
        self.config = json.loads(buildah("inspect", "--type=image", "seshat"))["Docker"]["config"]
        self.root = Path(buildah("mount", buildah("from", "seshat")))

    def command(self, words, variables, mounts):
        """Returns a command that runs `words` as process 1, as the image's user, on read-only files.

        `mounts`: the folders of this machine, by their paths inside. unshare passes no signal on, so send them to its child."""
        script = [f"mount --bind -o ro {self.root} {self.root}", f"mount -t proc proc {self.root}/proc"]
        for path, source in ({each: each for each in ("/dev", "/etc/hosts", "/etc/resolv.conf")} | mounts).items():
            target = self.root / path[1:]
            if not target.exists():
                (target.mkdir if Path(source).is_dir() else target.touch)()
            script.append(f"mount --rbind {source} {target}")
        environment = [*self.config["Env"], "HOME=/var/lib/seshat", *(f"{name}={value}" for name, value in variables.items())]
        script.append("exec " + shlex.join(["chroot", f"--userspec={self.config['User']}", str(self.root), "setpriv", "--no-new-privs",
                                            "--pdeathsig=KILL", "env", "-i", "-C", self.config["WorkingDir"], *environment, *words]))  # fmt: skip
        return ["unshare", "--pid", "--ipc", "--kill-child", "sh", "-ec", "\n".join(script)]
