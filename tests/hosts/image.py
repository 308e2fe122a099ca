"""Builds the image of scripts/deploy/Dockerfile with buildah, and runs its files without a container runtime.

The base comes from debootstrap. An archive replaces the stage that compiles. build/image keeps the base.
"""

import filecmp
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
    command = ["buildah", f"--root={FOLDER}/layers", f"--runroot={FOLDER}/run", "--storage-driver=vfs", *map(str, words)]
    return subprocess.check_output(command, text=True, cwd=ROOT).strip()


def debian(suite, *packages):
    """Returns the folder of a minimal Debian with these packages. It is made only once."""
    if os.geteuid() != 0 or not shutil.which("debootstrap"):
        pytest.skip("a new Debian needs root and debootstrap")
    folder, new = FOLDER / "-".join([suite, *packages[:1]]), FOLDER / "new-debian"
    if folder.exists():
        return folder
    script = f"bootstrap {suite}" if not packages else f"""
        cp -a {debian(suite)}/. "$dir"; mount_system_folders; echo exit 101 | install /dev/stdin "$dir/usr/sbin/policy-rc.d"
        inside apt-get update -qq; inside apt-get install -yqq --no-install-recommends -o Dpkg::Options::=--force-unsafe-io {" ".join(packages)}"""  # fmt: skip
    shutil.rmtree(new, ignore_errors=True)
    new.mkdir(parents=True)
    subprocess.run(["unshare", "--mount", "bash", "-ec", f"source scripts/fresh-debian.sh; dir={new}; {script}; inside apt-get clean"], cwd=ROOT, check=True)
    return new.rename(folder)


def make_base():
    container = buildah("from", "scratch")
    subprocess.run(["cp", "-a", f"{debian('bookworm')}/.", buildah("mount", container)], check=True)
    buildah("config", "--env", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", container)
    buildah("commit", "--rm", container, BASE)


def save_pause_image(file):
    """A kubelet needs this image for each pod."""
    container = buildah("from", "scratch")
    subprocess.run(["cc", "-static", "-xc", "-", "-o", buildah("mount", container) + "/pause"], input=b"int pause(); int main() { pause(); }", check=True)
    buildah("config", '--entrypoint=["/pause"]', container)
    buildah("commit", "--quiet", "--rm", "--format=docker", container, f"docker-archive:{file}:pause:test")
    return file


class Image:
    def __init__(self, archive):
        if os.geteuid() != 0 or not (shutil.which("buildah") and shutil.which("debootstrap")):
            pytest.skip("the image needs root, buildah and debootstrap")
        shutil.rmtree(FOLDER / "stage", ignore_errors=True)
        (prefix := FOLDER / "stage/source/build/archive/root/usr/local").mkdir(parents=True)
        subprocess.run(["tar", "-C", prefix, "--strip-components=1", "-xf", archive], check=True)
        buildah("rm", "--all")
        if "12-slim" not in buildah("images"):
            make_base()
        buildah("build", "--isolation=chroot", "--format=docker", "--pull-never", "--layers", f"--build-context=build={FOLDER}/stage",
                "--build-arg=SQL=1", "--tag=seshat", "--file=scripts/deploy/Dockerfile", "scripts/deploy")  # fmt: skip
        buildah("rmi", "--prune")
        self.config = json.loads(buildah("inspect", "--type=image", "seshat"))["Docker"]["config"]
        self._container = buildah("from", "seshat")
        self.root = Path(buildah("mount", self._container))
        assert filecmp.cmp(prefix / "lib/seshat/program", self.root / "usr/local/lib/seshat/program", shallow=False)

    def save(self, file):
        """Writes the image seshat:test for `docker load`. An emulator unpacks slowly, so large files that no node uses are left out."""
        subprocess.run("rm -rf share/{doc,man,locale,i18n,perl} lib/locale/[a-z]* lib/*/lib{LLVM,z3}* lib/postgresql/*/lib/bitcode",
                       shell=True, executable="bash", cwd=self.root / "usr", check=True)  # fmt: skip
        buildah("commit", "--quiet", "--format=docker", "--squash", self._container, f"docker-archive:{file}:seshat:test")
        return file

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
