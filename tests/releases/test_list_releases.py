"""A job of `each` whose list was cut short under one release goes on under the other."""

import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from holdfast.lab.servers import eventually
from tests.support.releases import PREVIOUS, RELEASES, launcher, since

pytestmark = [pytest.mark.live, pytest.mark.slow]

ECHO = ("--collect", "--", "echo", "{}")


class Each:
    """The command `each` of one release, for one job."""

    def __init__(self, start: Sequence[str], url: str) -> None:
        self._command = [*start, sys.executable, "-m", "holdfast", "each", "job", "--engine", url]
        self._command += ["--ttl", "2", "--partitions", "2"]

    def output(self, *words: str, items: str = "") -> str:
        return subprocess.run(
            [*self._command, *words], input=items, stdout=subprocess.PIPE, text=True, check=False
        ).stdout

    def status(self, *words: str, items: str = "") -> str:
        """Run the job to its end, and return its status."""
        status: str = json.loads(self.output("--json", *words, *ECHO, items=items))["status"]
        return status

    def done(self) -> list[str]:
        return sorted(json.loads(line)["item"] for line in self.output("--results").splitlines())

    def die_after_the_item_a(self) -> None:
        with subprocess.Popen([*self._command, *ECHO], stdin=subprocess.PIPE) as reader:
            assert reader.stdin
            reader.stdin.write(b"a\n")
            reader.stdin.flush()
            try:
                eventually(lambda: self.done() == ["a"], 50.0)
            finally:
                reader.kill()


@pytest.fixture(params=[*since("0.5.0"), "this release"])
def first_and_second(request: pytest.FixtureRequest, redis_url: str) -> tuple[Each, Each]:
    """The release that leaves a job, and the one that finds it: after an upgrade, or after a roll-back."""
    ours = Each((), redis_url)
    if request.param == "this release":
        return ours, Each(launcher(PREVIOUS), redis_url)
    return Each(launcher(request.param), redis_url), ours


def test_only_the_same_list_completes_a_job_that_the_other_release_left(first_and_second: tuple[Each, Each]) -> None:
    first, second = first_and_second
    first.die_after_the_item_a()
    assert second.status(items="unrelated\n") == "incomplete"
    assert second.status() == "incomplete"
    assert second.status(items="a\nb\n") == "finished"
    assert second.status() == "finished before"
    assert second.done() == ["a", "b", "unrelated"]


def test_a_job_that_one_release_accepts_as_incomplete_is_finished_for_both(
    first_and_second: tuple[Each, Each], redis_url: str
) -> None:
    first, second = first_and_second
    first.die_after_the_item_a()
    assert second.status() == "incomplete"
    assert second.status("--accept-incomplete") == "finished before"
    assert Each(launcher(PREVIOUS), redis_url).status() == "finished before"


def test_the_folder_of_a_job_is_still_known_after_the_previous_release_has_worked_on_it(
    redis_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ours = Each((), redis_url)
    previous = Each(launcher(PREVIOUS), redis_url)
    picky = ("--retry", "0", "--", "test", "{}", "!=", "bad")
    ours.output(*picky, items="a\n")
    previous.output(*picky, items="a\nb\n")
    previous.output(*picky, items="a\nb\nbad\n")  # it rewrites the notes for the failure
    assert ours.done() == ["a", "b"]
    monkeypatch.chdir(tmp_path)
    ours.output(*picky, items="a\nc\n")
    assert ours.done() == ["a", "b"]
    ours.output("--continue", *picky, items="a\nc\n")
    assert previous.done() == ["a", "b", "c"]


@pytest.mark.parametrize("release", RELEASES[: RELEASES.index("0.7.0")])  # 0.7.0 records the folder
def test_a_job_without_a_recorded_folder_goes_on_in_any(
    release: str, redis_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    Each(launcher(release), redis_url).output(*ECHO, items="a\n")
    monkeypatch.chdir(tmp_path)
    ours = Each((), redis_url)
    assert ours.done() == ["a"]
    assert ours.status(items="a\nb\n") == "finished"
    assert ours.done() == ["a", "b"]
