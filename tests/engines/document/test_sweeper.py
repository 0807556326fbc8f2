"""Expired records of `once` leave a document store as fast as new ones come."""

import itertools
import random
from collections.abc import Sequence

import pytest

from holdfast.engines.document.documents import Environment
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.link_operations import LinkOperations
from holdfast.engines.document.requests import Deadline
from holdfast.engines.document.sweeper import SWEEP_S
from holdfast.model import Claim, Turnstile
from tests.support.document_clients import FaultyStore, Machine

PAGE = 100
numbers = itertools.count()


class Shop(FaultyStore):
    """A store that lists a page at a time, and has the only clock."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 1e9
        self.random = random.Random(1)

    def time(self, timeout_s: float) -> float:
        return self.now

    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        self.calls["list"] += 1
        return super().list(prefix, after, timeout_s)[:PAGE]

    def records(self, name: str) -> int:
        return sum(f".once-done-{name}-" in key for key in self._documents)

    def client(self) -> LinkOperations:
        environment = Environment(
            lambda: self.now, lambda: self.now, self.random.random, "machine", lambda: f"w{next(numbers)}",
            self.most_bytes,
        )  # fmt: skip
        return LinkOperations(environment, "", f"inbox{next(numbers)}", lambda error: pytest.fail(repr(error)))

    def record(self, client: LinkOperations, key: str, keep_s: float) -> None:
        """Let a second pass, and leave a record under its lock."""
        self.now += 1
        engine, lock = DocumentEngine(self), Turnstile("lock", key, 1)
        for request in (
            engine.enter(lock, Claim("lease", 1, 10.0, client.client.inbox), True),
            engine.enter(Turnstile("once", f"done:{key}", 1), Claim("record", 1, keep_s), True),
            engine.leave(lock, "lease", False),
        ):
            Machine(self)._run(client.call(request, 10.0))  # type: ignore[arg-type]


@pytest.mark.parametrize("is_short", [False, True], ids=["a client that never closes", "a client for each record"])
def test_expired_records_do_not_pile_up_behind_pages_of_live_ones(is_short: bool) -> None:
    shop = Shop()
    client = shop.client()
    for number in range(3 * PAGE):
        shop.record(client, f"live:{number}", 1e6)
    for number in range(1000):
        shop.record(client, f"short:{number:04}", 5)
        if is_short:
            Machine(shop)._run(client.close())
            client = shop.client()
    assert shop.records("live") == 3 * PAGE
    assert shop.records("short") < 3 * PAGE


def test_a_record_costs_a_few_reads_however_many_are_live() -> None:
    shop = Shop()
    client = shop.client()
    for number in range(500):
        shop.record(client, f"live:{number}", 1e6)
    assert shop.calls["read"] < 500 * 10


def test_a_new_name_costs_no_sweep_until_a_minute_has_passed() -> None:
    shop = Shop()
    client = shop.client()
    for number in range(5):
        shop.record(client, f"live:{number}", 1e6)
    assert shop.calls["list"] == 0
    shop.now += SWEEP_S
    for _ in range(10):  # the background loop would delete the unused locks first
        Machine(shop)._run(client.client.unused.delete_next(Deadline(lambda: shop.now, 10.0)))
    assert shop.calls["list"] > 0
