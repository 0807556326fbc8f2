"""What the meter of each language offers to `reach`."""

from collections.abc import Hashable, Iterable
from pathlib import Path
from typing import NamedTuple, Protocol

import holdfast

PACKAGE = Path(holdfast.__file__).parent


class FileReach(NamedTuple):
    """The lines of one file that count, and those of them that no seed ran."""

    part: str
    """The row of the report that the file belongs to, such as "core"."""
    path: Path
    counted: frozenset[int]
    missed: frozenset[int]


class Meter(Protocol):
    """Finds out which lines of one language are executed."""

    name: str
    counts: str
    """A sentence for the report, which says what counts as a line."""

    def start(self) -> None:
        """Begin to record in this process."""

    def stop(self) -> Iterable[Hashable]:
        """Stop recording, and return a mark for each thing that ran. The marks are pickled."""
        ...

    def files(self, marks: set[Hashable]) -> Iterable[FileReach]:
        """Return the reach of each file of this language, given the marks of all processes."""
        ...
