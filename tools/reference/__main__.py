"""Generate holdfast's reference documentation in docs/reference.

With ``--check``, write nothing. List the pages that are out of date, and exit with 1 if there are any.
"""

import sys
from pathlib import Path

from .catalog import without_section
from .pages import written

FOLDER = Path(__file__).resolve().parents[2] / "docs" / "reference"


def main(folder: Path, *, check: bool) -> int:
    """Write the pages of the reference documentation to ``folder``, and return the exit code.

    If the keyword argument ``check`` is true, only print which pages are out of date. Return 1 if there are any,
    or if a public type has no section.
    """
    missing = without_section()
    for kind in missing:
        print(f"the API returns {kind}, which has no section: list it in tools/public_names.py")
    stale = bool(missing)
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
