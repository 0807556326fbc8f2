"""`pause` leaves no client of SQLite stopped at a point where it blocks the others."""

import subprocess
import sys

import pytest

import holdfast
from tests.support.pauses import pause

PAUSED_BEFORE_BEGIN = """
import pathlib, signal, sys
from holdfast.engines.sqlite.file_locks import TRANSACTION, FileLocks

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCONT])
locks = FileLocks.on(pathlib.Path(sys.argv[1]))
locks.take(TRANSACTION, locks)
print(flush=True)
signal.sigwait([signal.SIGCONT])
locks.release(TRANSACTION, locks)
signal.pause()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="holdfast doubles SQLite's locks only on Linux")
def test_a_client_is_not_left_between_its_own_lock_and_that_of_sqlite(sqlite_url):
    with holdfast.connect(sqlite_url) as hf:
        hf.lock("x").acquire().release()
        command = [sys.executable, "-c", PAUSED_BEFORE_BEGIN, sqlite_url.removeprefix("sqlite://")]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout.readline()
                pause(process, sqlite_url)
                hf.lock("x").acquire(timeout_s=10).release()
            finally:
                process.kill()
