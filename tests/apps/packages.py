"""The packages of the applications, as packages.txt names them: which are there, and how to install those of npm."""

import fcntl
import json
import os
import re
import shutil
import subprocess

HERE = os.path.dirname(os.path.abspath(__file__))
MODULES = os.path.abspath(os.environ.get("SESHAT_APPS", os.path.join(HERE, "../../build/apps")))
LIST = os.path.join(HERE, "packages.txt")
NPM_LIMIT_S = 1200


class Package:
    def __init__(self, registry, text):
        self.registry = registry
        self.name, _, self.version = text.rpartition("@")

    def installed_version(self):
        """None if it is not there."""
        if self.registry == "npm":
            try:
                with open(os.path.join(MODULES, "node_modules", self.name, "package.json")) as file:
                    return json.load(file)["version"]
            except FileNotFoundError:
                return None
        told = subprocess.run(["dpkg-query", "-W", "-f", "${db:Status-Status} ${Version}", self.name],
                              capture_output=True, text=True).stdout
        status, _, version = told.partition(" ")
        # The upstream version: 6.1.7.10 of 2:6.1.7.10+dfsg-1~deb12u4.
        return re.split("[-+]", version.rpartition(":")[2])[0] if status == "installed" else None


def read_packages():
    """The packages of each application; the first is the application."""
    found = {}
    with open(LIST) as file:
        for line in file:
            words = line.partition("#")[0].split()
            if words:
                found[words[0]] = [Package(words[1], text) for text in words[2:]]
    return found


PACKAGES = read_packages()


def install_all():
    os.makedirs(MODULES, exist_ok=True)
    with open(os.path.join(MODULES, "lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        install([package for packages in PACKAGES.values() for package in packages])


def install(packages):
    """Those of npm, all at once, if any of them is missing."""
    wanted = {package.name: package.version for package in packages if package.registry == "npm"}
    missing = [package for package in packages
               if package.registry == "npm" and package.installed_version() != package.version]
    if not missing or not shutil.which("npm"):
        return
    os.makedirs(MODULES, exist_ok=True)
    with open(os.path.join(MODULES, "package.json"), "w") as file:
        json.dump({"name": "seshat-apps-test", "private": True, "dependencies": wanted}, file, indent=2)
    print(f"npm installs {len(wanted)} packages", flush=True)
    with open(os.path.join(MODULES, "npm.log"), "w") as log:
        try:
            subprocess.run(
                # Without peer dependencies, such as the whole of Next.js.
                ["npm", "install", "--prefix", MODULES, "--legacy-peer-deps", "--no-audit", "--no-fund",
                 "--no-update-notifier", "--ignore-scripts"],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, timeout=NPM_LIMIT_S)
        except subprocess.TimeoutExpired:
            print(f"npm did not end within {NPM_LIMIT_S} s", flush=True)


def what_is_missing(packages):
    """Why an application can't run here, or None."""
    for package in packages:
        if package.installed_version() is None:
            if package.registry == "npm" and shutil.which("npm"):
                return f"npm could not install {package.name}: see {MODULES}/npm.log"
            return f"{package.name} is missing: run `scripts/deps.sh --with-apps`"
    return None
