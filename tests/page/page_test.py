"""Runs the tests of the page with Node.js. With Chromium, they also look at the page, and keep screenshots in build/page."""

import re
import subprocess
from pathlib import Path

import pytest
from programs import need_node


@pytest.mark.parametrize("file", sorted(Path(__file__).parent.glob("*_test.mjs")), ids=lambda file: file.stem)
def test_page(file):
    need_node()
    done = subprocess.run(["node", "--test", "--test-reporter=tap", file], capture_output=True, text=True, timeout=300, check=False)
    print(done.stdout, done.stderr)
    assert done.returncode == 0
    if skipped := sorted(set(re.findall(r"# SKIP (.*)", done.stdout))):
        pytest.skip("\n".join(skipped))
