"""Gives a process a small disk, or little memory. Both need root."""

import contextlib
import os
import subprocess
import time
from pathlib import Path

IS_V1 = Path("/sys/fs/cgroup/memory").is_dir()
CONTROL_GROUPS = Path("/sys/fs/cgroup/memory" if IS_V1 else "/sys/fs/cgroup")


def can_mount():
    return os.geteuid() == 0 and os.path.exists("/dev/loop-control")


def can_limit_memory():
    return os.access(CONTROL_GROUPS / "cgroup.procs", os.W_OK)


@contextlib.contextmanager
def small_disk(folder, size_mb):
    """Creates the folder, with a new ext4 file system."""
    image = f"{folder}.img"
    Path(folder).mkdir()
    subprocess.run(["mkfs.ext4", "-q", "-m", "0", "-b", "4096", image, f"{size_mb}m"], check=True, stdout=subprocess.DEVNULL)
    subprocess.run(["mount", "-o", "loop", image, folder], check=True)
    try:
        # Otherwise the file cache would hold each block twice.
        device = subprocess.check_output(["findmnt", "-no", "SOURCE", folder], text=True).strip()
        subprocess.run(["losetup", "--direct-io=on", device], check=False, capture_output=True)
        yield
    finally:
        subprocess.run(["umount", "--lazy", folder], check=False)


@contextlib.contextmanager
def memory_limit(size_mb):
    """Yields the words that start a command in a new control group. The limit includes the file cache."""
    group = CONTROL_GROUPS / f"seshat-{os.getpid()}-{time.monotonic_ns()}"
    group.mkdir()
    try:
        (group / ("memory.limit_in_bytes" if IS_V1 else "memory.max")).write_text(str(size_mb << 20))
        yield ["sh", "-c", f'echo $$ > {group}/cgroup.procs && exec "$@"', "sh"]
    finally:
        group.rmdir()
