"""Read the event logs of a benchmark's worker processes while they are still writing them."""

import json
from collections.abc import Iterator
from pathlib import Path

from holdfast.lab.history import Event


class Journals:
    """Reads the files in which the processes of a benchmark record events.

    Each line is read once, when it is complete.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._read: dict[Path, int] = {}
        self.entries: list[Event] = []

    def news(self) -> list[Event]:
        """Return the events that were recorded since the last call."""
        found = list(self._news())
        self.entries += found
        return found

    def _news(self) -> Iterator[Event]:
        for path in sorted(self._folder.glob("*.jsonl")):
            with path.open("rb") as file:
                file.seek(self._read.get(path, 0))
                for line in file:
                    if not line.endswith(b"\n"):
                        break  # the line is incomplete: its writer is still at work, or was killed
                    self._read[path] = self._read.get(path, 0) + len(line)
                    yield json.loads(line)
