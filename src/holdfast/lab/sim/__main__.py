"""Runs holdfast's test simulator from the folder ``simulator`` of the git checkout that contains this file."""

import sys
from pathlib import Path

CLONE = Path(__file__).parents[4]

if not (CLONE / "simulator").is_dir():
    sys.exit("the simulator is not part of the installed package: clone the project and run python -m simulator in it")
sys.path.insert(0, str(CLONE))

from simulator.__main__ import main  # noqa: E402

if __name__ == "__main__":
    sys.exit(main())
