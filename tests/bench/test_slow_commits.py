"""The contest with slow commits runs on a server that delays them, and publishes nothing but its own table."""

from pathlib import Path

import pytest

from bench.common import pages
from bench.locks import slow_commits
from bench.locks.workloads import Effort


@pytest.mark.live
def test_postgres_delays_a_commit_and_a_quicker_commit_is_refused() -> None:
    with slow_commits.serve() as url:
        assert slow_commits.commit_s(url, at_least_s=0) >= 0.002
        with pytest.raises(RuntimeError, match="does not delay"):
            slow_commits.commit_s(url, at_least_s=60)


@pytest.mark.live
@pytest.mark.slow
def test_each_lock_on_postgres_gets_a_row() -> None:
    table = slow_commits.measure(Effort(rounds=1, seconds=0.2, contests=((8, 0.001),)))
    assert "`fsync = on`" in table
    rows = [line.strip("| ").split(" | ") for line in table.splitlines()[-3:]]
    assert [name for name, hand_overs in rows if hand_overs != "–"] == list(slow_commits.LOCKS)


def test_publishing_leaves_the_other_figures_alone(measured: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def tables() -> dict[str, str]:
        return {place[2]: place[0] for place in pages.PLACE.finditer((measured / "locks.md").read_text())}

    monkeypatch.setattr(slow_commits, "measure", lambda effort: "new figures\n")
    monkeypatch.setattr("sys.argv", ["slow_commits", "--publish"])
    before = tables()
    slow_commits.main()
    assert [place for place, text in tables().items() if text != before[place]] == ["slow-commits"]
