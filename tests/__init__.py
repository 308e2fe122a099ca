"""See README.md. All tests and benchmarks import the modules of support/ by their plain names."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).with_name("support")))
