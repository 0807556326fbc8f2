"""Checks the folder of ``liveness_dir``, without writing to it.

This check runs only if ``HOLDFAST_LIVENESS_DIR`` is set. Run the doctor as the same user as your programs.

| check | severity | finding |
| --- | --- | --- |
| liveness dir | note | The folder cannot be used, is a relative path, or is writable by every user. |
"""

import os
import shutil
import stat
from pathlib import Path

from .._util.private_files import is_shared
from ..engines.sqlite.file import refuse_network
from ..errors import Unsupported
from .findings import Finding, Findings, called, fine, note, run

MUST_EXPIRE = "the locks of a killed process then stay held until their leases expire"


def judge(engine: str) -> list[Finding]:
    """Return the finding on HOLDFAST_LIVENESS_DIR, if that is set and the engine makes use of it."""
    given = os.environ.get("HOLDFAST_LIVENESS_DIR")
    return run(liveness_dir, Path(given)) if given and engine not in ("memory", "sqlite") else []


@called("liveness dir")
def liveness_dir(folder: Path) -> Findings:
    # These are notes: locks work without the folder, and the doctor may run as another user than the programs.
    subject = f"the liveness_dir {folder}"
    try:
        existing = _usable_part(folder.absolute())
        mode = existing.stat().st_mode
    except (OSError, Unsupported) as error:
        yield note(f"{subject} cannot be used: {error}", MUST_EXPIRE, "give your programs a writable, local folder")
        return
    if not folder.is_absolute():
        why = f"processes with different working directories do not share it; {MUST_EXPIRE}"
        yield note(f"{subject} is a relative path", why, "give an absolute path")
    elif existing != folder:
        yield fine(f"{subject} does not exist yet, and this user can make it")
    elif os.name == "posix" and mode & stat.S_IWOTH:
        why = "whoever can write to it can have locks removed"
        yield note(f"every user can write to {subject}", why, "use a folder that only your programs can write to")
    elif is_shared(folder):
        yield fine(f"{subject} is writable, and serves all users of its group")
    else:
        yield fine(f"{subject} is writable, and serves the processes of one user")


def _usable_part(folder: Path) -> Path:
    """Return the folder, or the one in which a client would make it. Raises `OSError` or `Unsupported` if unfit."""
    existing = next((path for path in (folder, *folder.parents) if os.path.lexists(path)), folder)
    if not existing.is_dir():
        raise OSError(f"{existing} is not a folder")
    if not os.access(existing, os.R_OK | os.W_OK | os.X_OK):
        raise OSError(f"this user cannot both read and write {existing}")
    if not shutil.disk_usage(existing).free:
        raise OSError("its file system is full")
    refuse_network(existing)
    return existing
