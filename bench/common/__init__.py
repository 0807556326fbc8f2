"""Helpers for all benchmarks: start a server, and describe the machine."""

import contextlib
import os
import platform
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from holdfast.lab.servers import ServerProcess


@contextlib.contextmanager
def serving[S: ServerProcess](kind: Callable[[Path], S]) -> Iterator[S]:
    """Start a server in a temporary folder, and stop it at the end of the block."""
    with tempfile.TemporaryDirectory() as folder, kind(Path(folder)) as server:
        yield server


def in_turns[T](subjects: Mapping[str, T], round_number: int) -> list[tuple[str, T]]:
    """Return the subjects in their order for this round. Each goes first equally often, since that one runs cold."""
    items = list(subjects.items())
    first = round_number % max(1, len(items))
    return items[first:] + items[:first]


def machine() -> str:
    """Return a line that describes this machine, for the pages with measurements."""
    return (
        f"Python {platform.python_version()}, {platform.system()} {platform.machine()}, {os.cpu_count()} cores"
        f"{_model()}, {time.strftime('%Y-%m-%d')}; a shared machine: trust ratios, not microseconds"
    )


def _model() -> str:
    with contextlib.suppress(OSError):
        for line in Path("/proc/cpuinfo").read_text().splitlines():
            if line.startswith("model name"):
                return f" of {line.partition(':')[2].strip()}"
    return ""
