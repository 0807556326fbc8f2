"""Support for the cache location ``memory://``, which lets tests use the cache without a server.

Each such location is backed by a temporary SQLite file, in /dev/shm where possible. The file belongs to one process,
and is deleted when that process exits.
"""

import functools
import os
import shutil
import tempfile
from pathlib import Path
from urllib.parse import quote

from ..._insides import exits

SCHEME = "memory://"

SHARED_MEMORY = Path("/dev/shm")
"""Where Linux keeps files in memory. On other systems, the files are in the folder for temporary files."""


def url_of(location: str) -> str:
    """Return a temporary SQLite file of this process for ``memory://``, and any other location unchanged."""
    if not location.startswith(SCHEME):
        return location
    folder = _folder(os.getpid()).as_posix().removeprefix("/")  # on Windows, it starts with a drive
    return f"sqlite:///{folder}/{quote(location.removeprefix(SCHEME), safe='') or 'cache'}.db"


@functools.cache
def _folder(pid: int) -> Path:
    """Create a temporary folder that is deleted when the process ``pid`` exits.

    Pass the current process id. A forked child inherits the exit handler, but has a different id and
    so leaves the folder alone.
    """
    root = SHARED_MEMORY if os.access(SHARED_MEMORY, os.W_OK) else None
    folder = Path(tempfile.mkdtemp(prefix="holdfast-cache-", dir=root))

    def delete() -> None:
        if os.getpid() == pid:
            shutil.rmtree(folder, ignore_errors=True)

    exits.at_end(delete, last=True)
    exits.watch_child()
    return folder
