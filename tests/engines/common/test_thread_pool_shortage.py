"""A pool of threads in a process that is at its limit of threads."""

import pytest

from holdfast import Unavailable
from holdfast.engines.common.thread_pool import ThreadPool
from tests.support.shortages import few_threads


def test_a_call_that_got_no_thread_is_not_made_later() -> None:
    made: list[str] = []
    with ThreadPool(1) as pool:
        with few_threads(0), pytest.raises(Unavailable, match="no thread is free"):
            pool.submit(made.append, "refused")
        pool.submit(made.append, "next").result(30)
    assert made == ["next"]
