"""Measures the simulator's reach: which lines of the product its seeds run, and which none does.

Each language has a `Meter`. Worker processes collect marks with it, and the main process turns all marks into lines.
"""

import contextlib
from collections.abc import Generator, Hashable, Iterator

from .reach_meter import PACKAGE, FileReach, Meter

Marks = set[tuple[str, Hashable]]
"""What some runs have executed: pairs of a meter's name and a mark of that meter."""


def meters() -> list[Meter]:
    """Return a meter for each language. They are imported here, since only they need the libraries that measure."""
    from .reach_lua import LuaMeter
    from .reach_python import PythonMeter
    from .reach_sql import METER

    return [PythonMeter(), LuaMeter(), METER]


@contextlib.contextmanager
def measuring(marks: Marks) -> Generator[None]:
    """Add to ``marks`` what this process and its servers execute in the block."""

    def stop(meter: Meter) -> None:
        marks.update((meter.name, mark) for mark in meter.stop())

    with contextlib.ExitStack() as stack:
        for meter in meters():
            meter.start()
            stack.callback(stop, meter)
        yield


def files(marks: Marks) -> list[FileReach]:
    """Return the reach of all files that have a line that counts."""
    found = (meter.files({mark for name, mark in marks if name == meter.name}) for meter in meters())
    return [file for of_meter in found for file in of_meter if file.counted]


def report(marks: Marks) -> str:
    """Return the lines that no seed ran, file by file, and below them the share that ran of each part."""
    parts: dict[str, list[FileReach]] = {}
    for file in files(marks):
        parts.setdefault(file.part, []).append(file)
    lines = ["lines that no seed ran:"]
    for file in (file for part in parts.values() for file in part if file.missed):
        missed = "all" if file.missed == file.counted else ", ".join(_ranges(file))
        lines.append(f"  {file.path.relative_to(PACKAGE)} ({len(file.missed)} of {len(file.counted)}): {missed}")
    lines += ["", f"{'reach':24} {'lines':>6} {'ran':>6} {'share':>7}"]
    for part, of_part in parts.items():
        counted = sum(len(file.counted) for file in of_part)
        ran = counted - sum(len(file.missed) for file in of_part)
        lines.append(f"{part:24} {counted:6,} {ran:6,} {1000 * ran // counted / 10:5.1f} %")  # rounded down
    return "\n".join([*lines, "", *(meter.counts for meter in meters())])


def _ranges(file: FileReach) -> Iterator[str]:
    """Yield the missed lines as ranges such as "12-17". A range goes on over lines that do not count."""
    missed: list[int] = []
    for line in [*sorted(file.counted), 0]:
        if line in file.missed:
            missed.append(line)
        elif missed:
            yield str(missed[0]) if len(missed) == 1 else f"{missed[0]}-{missed[-1]}"
            missed = []
