"""The command's answers to what a new user gets wrong."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import holdfast
from tests.support.commands import Commands


@pytest.fixture
def on_sqlite(sqlite_url: str, tmp_path: Path) -> Iterator[Commands]:
    with closing(Commands(tmp_path, sqlite_url)) as commands:
        yield commands


@pytest.mark.parametrize("line", ["status --url=x", "run --url x job -- true", "--url x status"])
def test_url_is_answered_with_engine(on_sqlite: Commands, line: str) -> None:
    done = on_sqlite.run(*line.split())
    assert done.code == 2
    assert "--engine" in done.complaint


def test_handover_says_at_once_that_nobody_stands_and_still_waits_for_a_candidate(on_sqlite: Commands) -> None:
    with holdfast.connect(on_sqlite.environment["HOLDFAST_URL"], owner="late") as hf:
        hf.election("other").campaign()
        process = on_sqlite.start("handover", "job", "--to", "late", "--timeout", "1h")
        assert process.stderr is not None
        assert process.stderr.readline().endswith(b" (this machine only)\n")
        assert b"nobody leads or stands for election:job" in process.stderr.readline()
        hf.election("job").campaign()
        assert on_sqlite.ended(process).code == 0
        assert on_sqlite.run("handover", "typo", "--timeout", "10ms").code == 75
