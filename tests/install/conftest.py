import shutil
import tempfile
from pathlib import Path

import pytest

from .library_test import make


@pytest.fixture(scope="session")
def prefix():
    """An installation in an empty folder, which was then moved."""
    with tempfile.TemporaryDirectory(prefix="seshat-install-") as name:
        make("install", f"DESTDIR={name}/staged", "PREFIX=/opt/seshat")
        yield Path(shutil.move(Path(name, "staged/opt/seshat"), Path(name, "moved")))


@pytest.fixture
def build(folder):
    """A path that does not exist yet."""
    return folder / "build"
