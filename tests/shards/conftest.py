import pytest

from .cluster import Cluster


@pytest.fixture
def cluster_type():
    return Cluster
