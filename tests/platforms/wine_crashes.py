"""Runs a command, and begins anew if Wine's own server crashes under it.

The server of Wine 8 is a Linux program that now and then dies of a segmentation fault. That is no verdict on the tests,
and every program of Windows then hangs for ever. A run that has shown a failure before the crash is not repeated.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

CRASH = b"wineserver crashed"
FAILURE = re.compile(rb"^[.sxX]*[FE][.sxXFE]*(?: +\[ *\d+%\]|wineserver)| (?:FAILED|ERROR)\b", re.MULTILINE)
"""How pytest shows a failed test while it runs: in a line of dots, or in a verbose line."""

TRIES = 3


def run(command: list[str], environment: dict[str, str], own_variable: str) -> int:
    """Return the exit code. Only the command and its descendants have this value of ``own_variable``."""
    for _ in range(TRIES):
        with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
            output = _show_until_crash(process)
            if CRASH not in output:
                return process.wait()
            _kill_all_with(f"{own_variable}={environment[own_variable]}".encode())
        if FAILURE.search(output):
            break
        print("\nholdfast: Wine has crashed before any test failed, so the run begins anew", flush=True)
    print("\nholdfast: Wine has crashed, and the run has failed", flush=True)
    return 1


def _show_until_crash(process: subprocess.Popen[bytes]) -> bytes:
    output = bytearray()
    while CRASH not in output and (chunk := os.read(process.stdout.fileno(), 65536)):
        output += chunk
        sys.stdout.buffer.write(chunk)
        sys.stdout.buffer.flush()
    return bytes(output)


def _kill_all_with(setting: bytes) -> None:
    # Wine's programs leave their process group. The main thread of one may have ended, so each thread is asked.
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):  # the process has ended meanwhile
            if any(setting in _settings_of(thread) for thread in Path(f"/proc/{pid}/task").iterdir()):
                os.kill(int(pid), signal.SIGKILL)


def _settings_of(thread: Path) -> list[bytes]:
    try:
        return (thread / "environ").read_bytes().split(b"\0")
    except OSError:
        return []
