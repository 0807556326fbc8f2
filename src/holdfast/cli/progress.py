"""A progress bar on the terminal."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Generator
from typing import TYPE_CHECKING

from .streams import can_overwrite

if TYPE_CHECKING:
    from rich.progress import Progress


@contextlib.contextmanager
def progress_bar(description: str, total: int | None = None) -> Generator[Progress | None]:
    """Show a progress bar during a ``with`` block, and yield the `rich.progress.Progress` object that controls it.

    Yield None if stderr is not a terminal, or is one that cannot overwrite a line.
    """
    if not can_overwrite(sys.stderr):
        yield None
        return
    from rich.console import Console
    from rich.progress import (
        BarColumn,
        MofNCompleteColumn,
        Progress,
        TextColumn,
        TimeElapsedColumn,
        TimeRemainingColumn,
    )

    times = (TimeElapsedColumn(), TextColumn("left:"), TimeRemainingColumn())
    columns = (BarColumn(), MofNCompleteColumn(), TextColumn("{task.description}"), *times)
    with Progress(*columns, console=Console(stderr=True), transient=True, refresh_per_second=4) as bar:
        bar.add_task(description, total=total)
        yield bar
