import pytest

from .cluster import Cluster, postgres_dir


@pytest.fixture
def cluster_type():
    return Cluster


@pytest.fixture(autouse=True)
def needs_postgres():
    if not postgres_dir():
        pytest.skip("PostgreSQL is not installed: run `make deps`")
