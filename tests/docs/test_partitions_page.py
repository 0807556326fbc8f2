"""The first program of the page on partitions keeps its partitions during a batch."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast import testing

PAGE = Path(__file__).parents[2] / "docs" / "partitions.md"


def test_a_member_that_joins_gets_no_partition_in_the_middle_of_a_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    program = PAGE.read_text("utf-8").partition("```python\n")[2].partition("```")[0]
    with testing.client() as hf:
        newcomers: list[Any] = []

        def work(record: str) -> None:
            if not newcomers:
                newcomers.append(hf.other().partitions("log", 4).join())
                hf.clock.advance(10)
                assert not newcomers[0].owned
            elif newcomers[0].owned:
                assert int(record.split()[1].partition("/")[0]) not in newcomers[0].owned
                raise SystemExit

        monkeypatch.setattr(holdfast, "connect", lambda: hf)
        with pytest.raises(SystemExit):
            exec(program, {"print": work})
        hf.clock.advance(10)
        assert len(newcomers[0].owned) == 4
