"""Keys and signals for the full screen of ``holdfast watch``: quitting, Ctrl-Z and resizing."""

import contextlib
import os
import select
import signal
import sys
import threading
from collections.abc import Callable, Generator
from typing import Any

from ..processes.signals import ENDING, handling
from .streams import is_terminal


class TerminalControl:
    """Turns key presses and signals into flags for the main loop of a full-screen terminal program.

    - ``exit_code`` is set when the user presses q or a signal ends the program.
    - ``is_suspended`` is set by Ctrl-Z. The main loop should then call `suspend`, which clears it.
    - ``is_resized`` is set when the window is resized.

    ``wake`` is called each time, to alert the main loop.
    """

    def __init__(self, wake: Callable[[], object]) -> None:
        self.exit_code: int | None = None
        self.is_suspended = False
        self.is_resized = False
        self._wake = wake
        self._signals = -1
        self._handler_end = -1
        self._keys: list[int] = []
        self._before: list[Any] = []

    @contextlib.contextmanager
    def active(self) -> Generator[None]:
        """Handle keys and signals in the block, and restore the terminal after it."""
        if os.name != "posix":
            yield
            return
        self._keys = [sys.stdin.fileno()] if is_terminal(sys.stdin) else []
        self._signals, self._handler_end = os.pipe()
        reader = threading.Thread(target=self._read, name="holdfast-terminal", daemon=True)
        reader.start()
        try:
            with handling((*ENDING, signal.SIGTSTP, signal.SIGWINCH), self._handle):
                self._take_keys()
                yield
        finally:
            os.close(self._handler_end)
            reader.join()
            os.close(self._signals)
            self._restore()

    def suspend(self) -> None:
        """Restore the terminal, and stop this process until the shell continues it."""
        self.is_suspended = False
        self._restore()
        signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        signal.pthread_kill(threading.get_ident(), signal.SIGTSTP)  # returns when the process continues
        signal.signal(signal.SIGTSTP, self._handle)
        self._take_keys()

    def _handle(self, signum: int, frame: object) -> None:
        # An exception raised by a signal handler could interrupt any code, so the handler only writes to a pipe.
        os.write(self._handler_end, bytes([signum]))

    def _read(self) -> None:
        while self.exit_code is None:
            ready, _, _ = select.select([self._signals, *self._keys], [], [])
            if self._signals in ready:
                signum = int.from_bytes(os.read(self._signals, 1), "big")
                if signum == signal.SIGTSTP:
                    self.is_suspended = True
                elif signum == signal.SIGWINCH:
                    self.is_resized = True
                else:  # 0 is the end of the pipe, which `active` has closed
                    self.exit_code = 128 + signum if signum else 0
            else:
                with contextlib.suppress(OSError):
                    pressed = os.read(ready[0], 64)
                    if pressed and b"q" not in pressed.lower():
                        continue
                self.exit_code = 0
            self._wake()

    def _take_keys(self) -> None:
        """Have each key delivered at once, and not echoed."""
        import termios
        import tty

        self._before = [termios.tcgetattr(fd) for fd in self._keys]
        for fd in self._keys:
            tty.setcbreak(fd)

    def _restore(self) -> None:
        import termios

        for fd, attributes in zip(self._keys, self._before, strict=False):
            termios.tcsetattr(fd, termios.TCSADRAIN, attributes)
