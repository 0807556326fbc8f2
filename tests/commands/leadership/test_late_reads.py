"""A pause of `lead` or of a probe, just after it has read something, does not make a healthy command look silent."""

from unittest.mock import Mock

import pytest

from holdfast._commands.leadership import command, state_file
from holdfast._commands.leadership.policy import RestartPolicy


class Clock:
    now = 1000.0

    def __call__(self):
        return self.now


@pytest.mark.parametrize("pause_s", [10, 100])
@pytest.mark.parametrize("paused", ["before the read", "after the read"])
def test_a_paused_probe_finds_a_leader_healthy_that_kept_writing(monkeypatch, tmp_path, paused, pause_s):
    clock = Clock()
    monkeypatch.setattr(state_file, "monotonic", clock)
    path = str(tmp_path / "state")
    leader = state_file.StateFile(path, ttl_s=4)
    leader.say(status="leading", serves=True)
    read = state_file.read_small_file

    def read_with_a_pause(path):
        before = read(path)
        clock.now += pause_s
        leader.say()
        return before if paused == "after the read" else read(path)

    monkeypatch.setattr(state_file, "read_small_file", read_with_a_pause)
    assert state_file.probe(path, "leading") == (True, "leading")


def test_a_state_file_from_before_a_reboot_is_no_sign_of_life(monkeypatch, tmp_path):
    clock = Clock()
    monkeypatch.setattr(state_file, "monotonic", clock)
    path = str(tmp_path / "state")
    state_file.StateFile(path, ttl_s=4).say(status="leading", serves=True)
    clock.now = 100.0
    is_healthy, status = state_file.probe(path, "leading")
    assert not is_healthy
    assert status.startswith("no sign of life")


def test_a_watchdog_message_that_arrives_while_lead_is_paused_counts(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(command, "monotonic", clock)
    supervisor = Mock()
    supervisor.wait.return_value = 0
    child = supervisor.start.return_value = Mock(is_cut_off=False, is_killed=False)
    child.process.returncode = None
    monkeypatch.setattr(command, "SUPERVISOR", supervisor)

    def reads():
        yield [("WATCHDOG", "1")]
        clock.now += 6  # The socket was empty. The next message arrives in time, during this pause.
        yield []
        yield [("WATCHDOG", "1")]
        child.process.returncode = 0
        yield []

    outcome = command.LeaderCommand(
        name="x",
        words=["true"],
        policy=RestartPolicy(watchdog_s=5),
        tell=Mock(),
        manager=Mock(),
        signals=Mock(),
        inbox=Mock(inherits=(), environment={}, read=reads().__next__),
        term=Mock(look_s=1, why_stop=lambda: ""),
    ).run()
    assert outcome[0] == "CMD ended with 0"
