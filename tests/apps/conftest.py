import pytest

from .packages import install_all


@pytest.fixture(autouse=True, scope="module")
def installed_packages():
    install_all()
