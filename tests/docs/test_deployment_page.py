"""The example of the guide to deployment keeps a lock until its thread's work has ended."""

import os
import signal
import subprocess
import sys

import pytest

import holdfast
from tests.support.pages import ROOT, blocks

SETUP = """
import signal, time

def send_next_batch():
    time.sleep(0.1)
    signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)
    if not stopping.wait(5):  # a signal that comes just before a wait does not end it
        signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)
    time.sleep(0.3)  # time for a wrong release
    print(len(hf.lock("outbox").holders()))
"""


@pytest.mark.live
@pytest.mark.skipif(os.name == "nt", reason="the program uses SIGTERM")
def test_a_program_that_joins_the_threads_releases_after_their_work(redis_url):
    [example] = [block.text for block in blocks(ROOT / "docs/deployment.md") if "handle_sigterm" in block.text]
    command = [sys.executable, "-c", SETUP + example]
    variables = {**os.environ, "HOLDFAST_URL": redis_url}
    ended = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=50, check=False)
    assert (ended.returncode, ended.stdout, ended.stderr) == (128 + signal.SIGTERM, "1\n", "")
    with holdfast.connect(redis_url) as hf:
        assert not hf.lock("outbox").holders()


TRIO_SETUP = """
import os, signal, time
import holdfast

def send_next_batch():
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(0.3)  # time for a wrong release
    with holdfast.connect() as rival:
        print(len(rival.lock("outbox").holders()))
"""


@pytest.mark.live
@pytest.mark.skipif(os.name == "nt", reason="the program uses SIGTERM")
def test_a_trio_program_that_receives_the_signal_releases_after_its_work(redis_url):
    [example] = [block.text for block in blocks(ROOT / "docs/deployment.md") if "open_signal_receiver" in block.text]
    command = [sys.executable, "-c", TRIO_SETUP + example]
    variables = {**os.environ, "HOLDFAST_URL": redis_url}
    ended = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=50, check=False)
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "1\n", "")
    with holdfast.connect(redis_url) as hf:
        assert not hf.lock("outbox").holders()
