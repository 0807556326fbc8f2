"""``python -m holdfast.lab.checkers FILE…``: check a history, given as files or as a folder.

Exit code 0: no violation; 1: something was violated; 2: the history cannot be read; 3: a check could not be completed.
"""

import sys
from collections.abc import Sequence

from ..history import CorruptHistory, in_words
from . import check_file
from .verdict import Verdict

SHOWN = 5


def main(paths: Sequence[str]) -> int:
    if not paths or paths[0] in ("-h", "--help"):
        print(__doc__)
        return 0 if paths else 2
    try:
        history, verdicts = check_file(*paths)
    except (CorruptHistory, OSError) as trouble:
        print(trouble, file=sys.stderr)
        return 2
    if not history.events:
        print(f"{' '.join(paths)}: the history has no events", file=sys.stderr)
        return 2
    for line in history.torn:
        print(f"(ignored: {line})")
    for verdict in verdicts:
        print("\n".join(describe(verdict, history.events[0]["at"])))
    return 1 if any(verdict.counts for verdict in verdicts) else 0 if all(verdict.ok for verdict in verdicts) else 3


def describe(verdict: Verdict, origin: float) -> list[str]:
    """Format the result of a correctness check on a test's event log as lines of text.

    A summary comes first, then the violations with the events that prove them. Times are in seconds after ``origin``.
    """
    lines = [str(verdict) if verdict.checked or not verdict.ok else f"{verdict.name}: nothing to check"]
    for violation in verdict.violations[:SHOWN]:
        lines.append(f"  {violation.text}")
        lines += [f"    {in_words(event, origin)}" for event in violation.events]
    if (more := verdict.counts.total() - SHOWN) > 0:
        lines.append(f"  and {more} more")
    return lines


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
