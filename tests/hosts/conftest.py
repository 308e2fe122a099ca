import os

import pytest

from .hosts import Network


@pytest.fixture
def network(folder, cleanup):
    if os.geteuid() != 0 or not os.path.exists("/dev/net/tun"):
        pytest.skip("separate hosts need root and /dev/net/tun")
    folder.chmod(0o755)
    return Network(folder, cleanup)
