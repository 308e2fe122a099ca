"""In CI, only the reasons of tests/skips.txt allow a skip."""

import os
import re
from pathlib import Path


def refusal(reason):
    """Returns the text of the failure, or None if the skip is allowed."""
    allowed = re.findall(r"^[^#\n].*", (Path(__file__).parents[1] / "skips.txt").read_text(), re.MULTILINE)
    if not os.environ.get("CI") or all(any(text in line for text in allowed) for line in reason.splitlines() or [""]):
        return None
    return f"it was skipped for a reason that tests/skips.txt lacks: {reason}"
