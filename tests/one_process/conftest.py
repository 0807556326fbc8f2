from collections.abc import Iterator

import pytest

from simulator.backends import real_redis
from simulator.one_process.finder import Finder


@pytest.fixture(scope="module")
def finder() -> Iterator[Finder]:
    real_redis.require()
    with Finder() as one:
        yield one
