"""Notices that a command asks a question at the terminal."""

import contextlib
import os
import sys


def is_terminal_asking() -> bool:
    """Return whether stderr's echo is off, or another process of this group has /dev/tty open. Linux only."""
    if sys.platform != "linux":
        return False
    import termios

    with contextlib.suppress(termios.error):  # The open files of sudo cannot be seen.
        if not termios.tcgetattr(2)[3] & termios.ECHO:
            return True
    group = os.getpgrp()
    with contextlib.suppress(OSError):
        for pid in {int(name) for name in os.listdir("/proc") if name.isdigit()} - {os.getpid()}:
            with contextlib.suppress(OSError):
                files = os.listdir(f"/proc/{pid}/fd") if os.getpgid(pid) == group else ()
                if any(os.readlink(f"/proc/{pid}/fd/{descriptor}") == "/dev/tty" for descriptor in files):
                    return True
    return False
