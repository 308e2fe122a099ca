import contextlib

import pytest

from .cluster import Client, Cluster


@pytest.fixture
def cluster_type():
    return Cluster


@pytest.fixture
def connect(cleanup):
    """Connects a client to a node, until the test ends."""
    return lambda node: cleanup.enter_context(contextlib.closing(Client(node)))
