"""The previous release shares a busy lock with cohorts and batches, and finds their writes after a roll-back."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

import holdfast
from holdfast.lab.servers import eventually
from tests.releases.test_releases import PATIENCE_S, TTL_S, Start, beside
from tests.releases.test_releases import hf as hf
from tests.releases.test_releases import start as start
from tests.releases.test_releases import url as url
from tests.support.observer import Observer
from tests.support.releases import PREVIOUS

pytestmark = [pytest.mark.live, pytest.mark.quick_on("redis")]

ENGINES = ("redis", "postgres", "zookeeper", "sqlite")
CALLERS = 8
MAX_ROUNDS = 200

type Look = Callable[[str], Observer]


@beside([PREVIOUS], ENGINES)
def test_a_cohort_and_the_previous_release_lose_no_write(
    release: str, url: str, start: Start, hf: holdfast.Client, observer: Look
) -> None:
    look = observer(url)
    tokens: list[int] = []
    heirs: list[int] = []

    def append() -> None:
        with hf.lock("x", ttl_s=TTL_S, timeout_s=PATIENCE_S) as lease:
            tokens.append(lease.token)
            if look.holders("x") != [lease.token]:  # the server shows only the shared claim's own token
                heirs.append(lease.token)
            cell = hf.cell("log").open(lease)
            cell.put((cell.value or b"") + b"x")

    def append_as_older() -> None:
        written = older.do("open", "log")
        assert len(written) == len(tokens) - 1
        older.do("put", written + "x")

    older = start(release)
    tokens.append(older.do("acquire", "x", TTL_S))
    with ThreadPoolExecutor(CALLERS) as threads:
        # A cohort lasts for a short time, so a busy machine may need several rounds to pass a claim on.
        for _ in range(MAX_ROUNDS):
            appends = [threads.submit(append) for _ in range(CALLERS)]
            eventually(lambda: look.waiters("x"), PATIENCE_S)
            append_as_older()
            older.do("release")
            tokens.append(older.do("acquire", "x", TTL_S))
            append_as_older()
            older.do("release")
            for appended in appends:
                appended.result()
            if heirs:
                break
            tokens.append(older.do("acquire", "x", TTL_S))
    assert heirs, "no claim was shared"

    hf.close()  # the roll-back
    tokens.append(older.do("acquire", "x", TTL_S))
    append_as_older()
    assert tokens == sorted(set(tokens))


@beside([PREVIOUS], ENGINES)
def test_a_batch_and_a_plain_lock_of_the_previous_release_exclude_each_other(
    release: str, url: str, start: Start, hf: holdfast.Client, observer: Look
) -> None:
    def sell(lease: holdfast.Lease, buyers: list[str]) -> list[int]:
        assert older.do("evaluate", "hf.lock('x').try_acquire() is None")
        cell = hf.cell("sold").open(lease)
        cell.put(cell.value + "".join(buyers).encode())
        return [lease.token] * len(buyers)

    older = start(release)
    first_token = older.do("acquire", "x", TTL_S)
    batched = hf.batched("x", ttl_s=TTL_S, timeout_s=PATIENCE_S)
    look = observer(url)
    with ThreadPoolExecutor() as threads:
        sales = [threads.submit(batched.call, sell, buyer) for buyer in "bcd"]
        eventually(lambda: look.waiters("x"), PATIENCE_S)
        older.do("open", "sold")
        older.do("put", "a")
        older.do("release")
        tokens = [sale.result() for sale in sales]
    assert first_token < min(tokens)

    hf.close()  # the roll-back
    assert older.do("acquire", "x", TTL_S) > max(tokens)
    assert sorted(older.do("open", "sold")) == list("abcd")
