"""The job of the guide to elections makes a leader that was paused a standby again."""

import signal
import subprocess
import sys

import pytest

import holdfast
from holdfast.lab.servers import eventually
from tests.support.pages import ROOT, blocks


@pytest.mark.live
@pytest.mark.slow
def test_a_leader_that_was_paused_leads_again(redis_url):
    [example] = [block.text for block in blocks(ROOT / "docs/election.md") if "election.run(" in block.text]
    setup = f"import holdfast; hf = holdfast.connect({redis_url!r}); election = hf.election('scheduler', ttl_s=2)"
    command = [sys.executable, "-c", f"{setup}\n{example}\nmain()"]
    with holdfast.connect(redis_url) as hf, subprocess.Popen(command) as first:
        try:
            election, progress = hf.election("scheduler"), hf.cell("progress")
            eventually(lambda: progress.read().value)
            first.send_signal(signal.SIGSTOP)
            with election.campaign() as leadership:
                progress.open(leadership).put(b"taken over")
                first.send_signal(signal.SIGCONT)
                eventually(election.candidates)
                assert progress.read().value == b"taken over"
            eventually(lambda: progress.read().value == b"tick")
        finally:
            first.kill()
