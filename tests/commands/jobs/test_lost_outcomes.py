"""A job whose server loses the last outcomes, but keeps the leases."""

import subprocess
import sys
import time
from types import SimpleNamespace

import pytest

from holdfast import LeaseLost, OutcomeUnknown
from holdfast._commands.jobs.partition import OwnedPartition
from holdfast._commands.jobs.partitions import OwnedPartitions
from holdfast.lab.servers import eventually


def test_a_repeated_write_uses_the_same_opening_which_shows_a_loss():
    errors = [LeaseLost("a write was lost"), OutcomeUnknown("the server restarts")]

    def put(*_):
        raise errors.pop()

    part = OwnedPartition(SimpleNamespace(job="job"), 0, SimpleNamespace(state="HELD"), "me")
    part._opened = SimpleNamespace(put=put)
    with pytest.raises(LeaseLost, match="a write was lost"):
        part._put(b"", [])


@pytest.mark.parametrize("is_discarded", [False, True])
def test_a_lost_partition_is_handed_over_when_its_commands_have_exited(is_discarded):
    class Command:
        is_stopped = False
        looks = 0

        def stop(self):
            self.is_stopped = True

        @property
        def is_running(self):
            self.looks += self.is_stopped
            return self.looks < 3

    partitions = OwnedPartitions(SimpleNamespace(job="job"), "me")
    partitions.add(0, SimpleNamespace(state="LOST"), has_work=True)
    command = Command()
    partitions.commands[command] = partitions.owned[0]
    if is_discarded:
        partitions.discard(partitions.owned[0])
    partitions.hand_over(0)
    assert command.looks == 3


@pytest.mark.live
@pytest.mark.slow
def test_the_items_whose_outcomes_were_lost_run_again(redis_server, tmp_path):
    # Item 3 waits for the snapshot, and item 6 for the restart. So the outcomes of 3 to 5 are lost.
    script = 'case $1 in 3|6) touch "at$1"; while [ ! -e "go$1" ]; do sleep 0.05; done;; esac; echo "$1" >> ran'
    url = f"{redis_server.url}?recovery_s=0"
    options = ["--engine", url, "--partitions", "1", "--workers", "1", "--patience", "1", "--ttl", "120"]
    command = [sys.executable, "-m", "holdfast", "each", *options, "job", "--", "sh", "-c", script, "sh", "{}"]
    items = tmp_path / "items"
    items.write_text("".join(f"{number}\n" for number in range(1, 9)))
    with items.open() as stdin, subprocess.Popen(command, stdin=stdin, cwd=tmp_path) as member:
        try:
            eventually((tmp_path / "at3").exists)
            redis_server.command("SAVE")
            (tmp_path / "go3").touch()
            eventually((tmp_path / "at6").exists)
            redis_server.kill()
            (tmp_path / "go6").touch()
            time.sleep(3)  # longer than the patience, so that the member itself has to repeat its write
            redis_server.start()
            assert member.wait(100) == 0
        finally:
            member.kill()
    ran = (tmp_path / "ran").read_text().split()
    assert [ran.count(str(number)) for number in (2, 3, 4, 5, 8)] == [1, 2, 2, 2, 1]
