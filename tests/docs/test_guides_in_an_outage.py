"""The guides' loops go on after an outage of a minute, and their readiness check shows an outage."""

from typing import Any

import pytest

import holdfast
from holdfast import testing
from holdfast.core import leader_job
from holdfast.core.partitions.consumer import Consumer
from tests.support import ROOT
from tests.support.pages import blocks


def code_with(words: str, page: str) -> str:
    return next(block.text for block in blocks(ROOT / "docs" / page) if words in block.text)


class Outage:
    """An outage that begins with a program's first output. It lasts for a minute."""

    def __init__(self, hf: Any) -> None:
        self.hf = hf
        self.ends_at: float | None = None
        self.is_over = False

    def print(self, line: str) -> None:
        if self.is_over:
            raise SystemExit
        if self.ends_at is None:
            self.ends_at = self.hf.clock.now() + 60
            self.hf.engine.unavailable()

    def tick(self, seconds: float = 1) -> None:
        self.hf.clock.advance(seconds)
        self.end_if_due()

    def end_if_due(self) -> None:
        if self.ends_at is not None and self.hf.clock.now() >= self.ends_at:
            assert self.hf.clock.now() < self.ends_at + 60, "the work has not resumed"
            self.hf.engine.available()
            self.is_over = True


def test_a_member_works_again(monkeypatch: pytest.MonkeyPatch) -> None:
    program = code_with("share.run(step)", "partitions.md").replace("threading.Timer(1, share.stop).start()", "")
    pause = Consumer._pause

    async def pause_and_look(consumer: Consumer[Any]) -> None:
        await pause(consumer)  # this moves the simulated clock
        outage.end_if_due()

    with testing.client() as hf:
        outage = Outage(hf)
        monkeypatch.setattr(holdfast, "connect", lambda: hf)
        monkeypatch.setattr(Consumer, "_pause", pause_and_look)
        with pytest.raises(SystemExit):
            exec(program, {"print": outage.print})
        assert outage.is_over


def test_a_leader_leads_again(monkeypatch: pytest.MonkeyPatch) -> None:
    program = code_with("election.run(schedule)", "election.md").replace('progress.put(b"tick")', 'print("tick")')
    with testing.client() as hf:
        outage = Outage(hf)
        # Each failed campaign is logged, and lets the outage go on for ten seconds.
        monkeypatch.setattr(leader_job.log, "warning", lambda *_: outage.tick(10))
        names: dict[str, Any] = {"hf": hf, "election": hf.election("x"), "print": outage.print}
        exec(program, names)
        with pytest.raises(SystemExit):
            names["main"]()
        assert outage.is_over


def test_a_service_is_not_ready_during_an_outage() -> None:
    with testing.client() as hf:
        names: dict[str, Any] = {"holdfast": holdfast, "hf": hf}
        exec(code_with("def is_ready", "monitoring.md"), names)
        with hf.engine.unavailable():
            assert not names["is_ready"]()
        assert names["is_ready"]()
