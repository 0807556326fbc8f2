"""Creates files and folders with private permissions, whatever the umask is.

Normally only the owner can use them. The exception is inside a shared folder, one that is group-writable and has the
setgid bit. There the folder's whole group can use them.
"""

import contextlib
import os
import stat
from pathlib import Path


def make_folder(folder: Path) -> None:
    """Create a folder, and those above it that are missing. Do nothing if it exists."""
    if folder.is_dir():
        return
    make_folder(folder.parent)
    with contextlib.suppress(FileExistsError):  # another process may create the folder at the same time
        folder.mkdir(mode=0o700)
        give_to_owner(folder, folder.parent)
        # The umask may have removed some permissions.
        folder.chmod(0o2770 if is_shared(folder.parent) else 0o700)


def make_file(path: Path) -> None:
    """Create an empty file. Do nothing if it exists."""
    if path.exists():
        return
    if os.name == "nt":
        # Windows cannot delete a draft and open another link to it at once. SQLite would then open the file read-only.
        path.open("ab").close()
        return
    # On POSIX, closing a file drops all of this process's locks on it, including SQLite's. So create and close the file
    # under a temporary name, where SQLite cannot have locked it.
    draft = new_draft(path)
    give_to_owner(draft, path.parent)
    # This fails harmlessly if another process has just created the file, or if the file system has no hard links.
    # SQLite then creates the file itself.
    with contextlib.suppress(OSError):
        os.link(draft, os.path.realpath(path))
    os.unlink(draft)


def give_to_owner(created: int | str | Path, folder: Path) -> None:
    """If this process runs as root, change the owner of the new file ``created`` to the owner of its ``folder``.

    Some versions of ``sudo`` leave HOME unchanged, so root may create files in a user's home folder that the user could
    not use otherwise. ``created`` is a path or a file descriptor.
    """
    if hasattr(os, "geteuid") and os.geteuid() == 0:
        owner = folder.stat()
        with contextlib.suppress(OSError):  # in a container, root may not be allowed to do this
            os.chown(created, owner.st_uid, owner.st_gid, follow_symlinks=isinstance(created, int))


def replace_file(path: str | Path, text: str) -> None:
    """Atomically replace the file at ``path`` with one that contains ``text``. If ``path`` is a symbolic link, the link
    itself is replaced, not its target.
    """
    draft = new_draft(Path(path))
    try:
        draft.write_text(text, encoding="utf-8")
        os.replace(draft, path)
    except BaseException:
        os.unlink(draft)
        raise


def new_draft(path: Path) -> Path:
    """Create an empty file with an unguessable name beside ``path``, and return its path."""
    draft = Path(f"{path}.{os.urandom(6).hex()}")
    draft.touch(0o600, exist_ok=False)
    draft.chmod(0o660 if is_shared(path.parent) else 0o600)
    return draft


def is_shared(folder: Path) -> bool:
    """Return whether a folder is set up to be shared by a Unix group: it is group-writable and has the setgid bit."""
    mode = folder.stat().st_mode
    return bool(mode & stat.S_ISGID and mode & stat.S_IWGRP)
