"""The first program of the page on partitions keeps a partition during its batch."""

import threading
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import holdfast
from holdfast import testing

PAGE = Path(__file__).parents[2] / "docs" / "partitions.md"


def test_a_member_that_joins_gets_no_partition_in_the_middle_of_a_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    program = PAGE.read_text("utf-8").partition("```python\n")[2].partition("```")[0]
    monkeypatch.setattr(threading, "Timer", Mock())  # the test ends the program
    with testing.client() as hf:
        newcomers: list[Any] = []

        def work(record: str) -> None:
            if record == "record 3/0":
                newcomers.append(hf.other().partitions("log", 4).join())
                hf.clock.advance(20)
                assert list(newcomers[0].owned) == [2]  # and 3 is due to follow
                raise SystemExit

        monkeypatch.setattr(holdfast, "connect", lambda: hf)
        with pytest.raises(SystemExit):
            exec(program, {"print": work})
        hf.clock.advance(10)
        assert len(newcomers[0].owned) == 4
