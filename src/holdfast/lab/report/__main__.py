"""The command ``python -m holdfast.lab.report FOLDER``. It reads the results of the fault-injection tests in FOLDER,
and writes FOLDER/report.html.
"""

import sys
from collections.abc import Sequence
from pathlib import Path

from ..history import CorruptHistory
from . import write


def main(arguments: Sequence[str]) -> int:
    if len(arguments) != 1 or arguments[0] in ("-h", "--help"):
        print(__doc__)
        return 0 if arguments[:1] in (["-h"], ["--help"]) else 2
    try:
        print(write(Path(arguments[0])))
    except (CorruptHistory, OSError) as trouble:
        print(trouble, file=sys.stderr)
        return 2
    return 0


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
