import os
import subprocess
from pathlib import Path

import pytest
from programs import need_from_conda

from .hosts import Network
from .image import ROOT, Image


@pytest.fixture
def network(folder, cleanup):
    if os.geteuid() != 0 or not os.path.exists("/dev/net/tun"):
        pytest.skip("separate hosts need root and /dev/net/tun")
    folder.chmod(0o755)
    return Network(folder, cleanup)


@pytest.fixture(scope="session")
def archive(pytestconfig):
    if pytestconfig.option.archive:
        return Path(pytestconfig.option.archive).resolve()
    subprocess.run(["make", "-s", "archive", "VARIANT=release"], cwd=ROOT, check=True)
    return next(ROOT.glob("build/archive/*.tar.gz"))


@pytest.fixture(scope="session")
def image(archive):
    return Image(archive)


@pytest.fixture(scope="session")
def programs():
    """The folders with the programs of Kubernetes."""
    packages = {"etcd": "etcd", "kubernetes-server": "kube-apiserver", "kubernetes-client": "kubectl", "kubernetes-helm": "helm"}
    return [os.path.dirname(need_from_conda(*each)) for each in packages.items()]
