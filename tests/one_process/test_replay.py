"""A failure explains itself, and the command that it prints repeats it."""

import os
import shlex
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from simulator.one_process import __main__ as command
from simulator.one_process import shrink
from simulator.one_process.drawing import NOTHING_ELSE, draw
from simulator.one_process.finder import Finder
from simulator.one_process.story import explain, tell
from tests.one_process import planted

PROGRAM = ["python", "-m", "simulator.one_process"]


def replay_options(story: str) -> list[str]:
    words = shlex.split(story.rpartition("\nreplay: ")[2])
    assert words[:3] == PROGRAM
    return words[3:]


def test_the_printed_command_repeats_the_shrunk_failure(
    finder: Finder, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(shrink, "MOST_RUNS", 6)
    monkeypatch.setattr(
        command, "draw", lambda seed, needs: replace(draw(seed, needs=needs), prepare=planted.lock_admits_two)
    )
    words = ["threads", NOTHING_ELSE]
    plans = (command.draw(seed, needs=words) for seed in range(1, 21))
    plan, outcome = next((plan, outcome) for plan in plans if (outcome := finder.run(plan)).broken)
    story = explain(finder, plan, outcome, words)
    assert story.startswith(f'seed {plan.seed} breaks "never two inside"')
    assert story.count("with lock0") < tell(plan, outcome).count("with lock0")

    assert command.main(replay_options(story)) == 1
    assert capsys.readouterr().out.startswith(story)


def test_a_seed_has_the_same_events_in_another_process(finder: Finder) -> None:
    words = ["children", "handler", "time-limit"]
    printed = subprocess.run(
        [sys.executable, *PROGRAM[1:], "--seeds", "1-2", "--whole", "--words", *words],
        cwd=Path(__file__).parents[2],
        env={**os.environ, "PYTHONHASHSEED": "12345"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert not printed.stderr
    for seed in (2, 1):
        plan = draw(seed, needs=words)
        outcome = finder.run(plan)
        assert outcome.switches
        assert tell(plan, outcome, most_events=sys.maxsize) in printed.stdout
