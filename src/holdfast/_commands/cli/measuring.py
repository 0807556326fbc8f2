"""What ``holdfast bench`` and ``holdfast choose`` share for measuring an engine."""

import contextlib
import os
import platform
import sys
import tempfile
import time
from collections.abc import Generator
from pathlib import Path

from ...engines import resolve
from ...sync import Client
from ..core_access import unset_sigterm_variable
from ..processes.signals import handling, signals_named
from .engine_options import name_engine
from .output import say


@contextlib.contextmanager
def engine_to_measure(url: str | None) -> Generator[tuple[str, str]]:
    """Yield the URL and the name of the engine, by default an SQLite file in a temporary folder.

    It is pinged first, so that a wrong URL is reported before any process starts. In the block, SIGTERM and SIGHUP stop
    the measuring processes, as Ctrl-C does.
    """

    def end(signum: int, frame: object) -> None:
        sys.exit(128 + signum)

    unset_sigterm_variable()
    with contextlib.ExitStack() as stack:
        stack.enter_context(handling(signals_named("SIGTERM", "SIGHUP"), end))
        if url is None:
            folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-"))
            url = f"sqlite:///{Path(folder).as_posix().removeprefix('/')}/bench.db"
            say("using an SQLite file in a temporary folder for the locks; they work only on this machine")
        with Client(resolve(url, "", "machine")) as client:
            if not url.startswith("sqlite:"):
                name_engine(url, client.capabilities.scope)
            client.ping()
            name = client.capabilities.engine
        yield url, name


def machine() -> str:
    """Return a caption with the Python version, the system, the number of CPUs and the date."""
    system = f"{platform.system()} {platform.machine()}"
    return f"Python {platform.python_version()}, {system}, {os.cpu_count()} cores, {time.strftime('%Y-%m-%d')}"
