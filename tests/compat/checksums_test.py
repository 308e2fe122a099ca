"""The program gives RocksDB its own CRC-32C (src/rocksdb_checksums.cpp)."""

import os
import platform
import subprocess

import pytest
from nodes import SESHAT


@pytest.mark.skipif(platform.machine() != "x86_64", reason="only x86-64 has this replacement")
def test_rocksdb_uses_the_checksum_of_the_program():
    run = subprocess.run([SESHAT, "--version"], env={**os.environ, "LD_DEBUG": "bindings", "LD_BIND_NOW": "1"}, capture_output=True, text=True, check=True)
    [binding] = [line for line in run.stderr.splitlines() if "crc32c6Extend" in line and "librocksdb" in line.split(" to ")[0]]
    assert "librocksdb" not in binding.split(" to ")[1]
