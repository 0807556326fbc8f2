"""The figures of other locks in `holdfast choose` can be published without the other tables of locks."""

import json
from pathlib import Path

import pytest

from bench.common import pages, shipped
from bench.common.parts import Origin
from bench.locks import for_choose
from bench.locks.__main__ import publish


def test_only_their_table_and_their_data_are_written(
    measured: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def places() -> dict[str, str]:
        return {place[2]: place[0] for place in pages.PLACE.finditer((measured / "locks.md").read_text("utf-8"))}

    monkeypatch.setattr(shipped, "MEASURED", tmp_path)
    before = places()
    contest = for_choose.Contest([["holdfast", "1,200", "7.5"]], left_out=["Redis: without tooz"])
    publish({"choose-redis": contest}, Origin("command", "machine, 2030-01-02"))
    after = places()
    assert {name for name in after if after[name] != before[name]} == {"choose"}
    assert "| Redis: holdfast | 1,200 | 7.5 |\n\nLeft out on Redis: without tooz" in after["choose"]
    (table,) = json.loads((tmp_path / "locks.json").read_text("utf-8"))["tables"]
    assert (table["section"], table["title"]) == ("Redis", "One key, 8 processes, 1 ms inside")
    assert table["rows"] == {"holdfast": [1200, 7.5]}
