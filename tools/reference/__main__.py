"""Write the pages of the reference. With ``--check``, only list those that are out of date, and exit with 1."""

from __future__ import annotations

import sys
from pathlib import Path

from .pages import written

FOLDER = Path(__file__).resolve().parents[2] / "docs" / "reference"


def main(folder: Path, *, check: bool) -> int:
    """Write or check the pages in ``folder``, and return the exit code."""
    stale = False
    for name, text in written().items():
        page = folder / name
        if not check:
            page.write_text(text, encoding="utf-8", newline="\n")
        elif not page.exists() or page.read_text(encoding="utf-8") != text:
            print(f"{page} is out of date: run `make reference`")
            stale = True
    return int(stale)


if __name__ == "__main__":
    sys.exit(main(FOLDER, check="--check" in sys.argv))
