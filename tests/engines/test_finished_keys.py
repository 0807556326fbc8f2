"""Many finished keys of `once` add no work to listings and clean-up, and looking at them writes nothing."""

import contextlib
import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast._commands.console.collector import StatusCollector
from holdfast._commands.status.listing import find
from holdfast._commands.status.overview import gather
from holdfast._commands.status.recovery_delay import read_delay
from holdfast._runtime.threads import drive
from holdfast.core.once import set_mark
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.engines.etcd.engine import _request as etcd_request
from holdfast.engines.etcd.requests import get, txn, under
from holdfast.engines.sqlite import turnstile
from holdfast.engines.sqlite.file import prepare_tables
from holdfast.model import MARK, Claim, Page, Turnstile
from holdfast.sync import Client

pytestmark = pytest.mark.live

PAGE_SIZES = {
    "memory": {"memory_state.PAGE": 4},
    "sqlite": {"sqlite.turnstile.PAGE": 4},
    "redis": {"redis.listing.SCANNED": "4"},
    "cluster": {"redis.listing.SCANNED": "4"},
    "etcd": {"etcd.listing.PAGE": 4},
    "zookeeper": {"zookeeper.listing.PAGE": 4, "zookeeper.records.FULL_LIST": 4},
    "documents": {"document.engine.PAGE": 4},
}


def connect(request: pytest.FixtureRequest, engine: str) -> Client:
    if engine == "documents":
        return Client(DocumentEngine(MemoryStore()))
    return holdfast.connect("memory://" if engine == "memory" else request.getfixturevalue(f"{engine}_url"))


@pytest.mark.quick_on("memory", "sqlite", "redis", "etcd")
@pytest.mark.parametrize("engine", PAGE_SIZES)
def test_a_listing_goes_on_without_marks_from_any_page_and_misses_no_lock(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, engine: str
) -> None:
    for constant, size in PAGE_SIZES[engine].items():
        monkeypatch.setattr(f"holdfast.engines.{constant}", size)
    with connect(request, engine) as hf, contextlib.ExitStack() as held:
        session: Any = hf.session
        for number in range(60):
            drive(set_mark(session, f"done:order:{number}", 600))
        for number in range(5):
            held.enter_context(hf.lock(f"once:{number}", ttl_s=35))
            held.enter_context(hf.semaphore(f"once:{number}", 2, ttl_s=35))
        expected = {f"{kind}:once:{number}" for kind in ("lock", "semaphore") for number in range(5)}
        for with_marks in (0, 1, 3):
            pages: list[Page] = []
            while not pages or pages[-1].next:
                build = session.engine.page if len(pages) < with_marks else session.engine.page_without_marks
                pages.append(drive(session.call(build("", pages[-1].next if pages else ""))))
            found = [[listed.turnstile for listed in page.found] for page in pages]
            assert {listed.address for page in found for listed in page if listed.kind != MARK} == expected
            assert not [listed for page in found[with_marks:] for listed in page if listed.kind == MARK]
            assert len(pages) <= with_marks + 6, "the marks alone would fill 15 pages"


@pytest.mark.parametrize("key", ["a}{%", "*?[a]\\", "日本語", "line\nbreak"])
def test_redis_finds_a_record_by_any_prefix(redis_url: str, key: str) -> None:
    with holdfast.connect(redis_url) as hf:
        hf.once(key + "1").call(int)
        hf.once("other").call(int)
        for prefix in (f"done:{key}", f"once:done:{key}"):
            assert [listed.name for listed in drive(find(hf.session, prefix)).turnstiles] == [f"done:{key}1"]


def look_in_every_way(hf: Client) -> None:
    drive(gather(hf.session))
    drive(gather(hf.session, "election:nobody", most=20))
    drive(read_delay(hf.session))
    drive(StatusCollector(hf.session, lambda kind, data: None).round())
    for kind in (MARK, "lock", "semaphore"):
        assert not drive(hf.session.call(hf.session.engine.look(Turnstile(kind, "done:unknown", 1)))).claims


@contextlib.contextmanager
def counting_writes(hf: Client, request: pytest.FixtureRequest, engine: str) -> Iterator[Callable[[], object]]:
    """Yield a function whose result changes with each write to the engine."""
    inner: Any = hf.session.engine
    if engine == "sqlite":
        with contextlib.closing(sqlite3.connect(inner.path)) as other:
            yield lambda: other.execute("PRAGMA data_version").fetchone()
    elif engine == "redis":
        import redis

        with redis.Redis.from_url(request.getfixturevalue("redis_url").partition("?")[0]) as server:
            yield lambda: server.info("persistence")["rdb_changes_since_last_save"]  # type: ignore[index]
    elif engine == "etcd":

        def revision() -> Any:
            (reply,) = yield [txn([], [get(under(b"none/"))], reads=True)]
            return reply.revision

        yield lambda: drive(hf.session.call(etcd_request("look", lambda link: revision())))
    else:
        yield lambda: dict(inner.store._documents)


@pytest.mark.quick_on("sqlite", "redis", "etcd")
@pytest.mark.parametrize("engine", ["sqlite", "redis", "etcd", "documents"])
def test_looks_and_duplicates_write_nothing(request: pytest.FixtureRequest, engine: str) -> None:
    with connect(request, engine) as hf, hf.lock("held", ttl_s=600), hf.semaphore("shared", 2, ttl_s=600):
        # A client deletes the document of the key's lock later, which is a write.
        drive(set_mark(hf.session, "done:paid", 600, b"7"))
        with counting_writes(hf, request, engine) as writes:
            before = writes()
            look_in_every_way(hf)
            assert hf.once("paid").call(int) == 7
            assert writes() == before
            hf.once("unpaid").call(int)
            assert writes() != before


def test_looking_leaves_an_empty_document_store_empty() -> None:
    store = MemoryStore()
    with Client(DocumentEngine(store)) as hf:
        look_in_every_way(hf)
        assert not store.list("", "", 1.0)
        with hf.lock("first"):
            assert "holdfast" in store.list("", "", 1.0)


def sqlite_steps(marks: int, monkeypatch: pytest.MonkeyPatch) -> int:
    """Return how many instructions SQLite runs to sweep, and to clean up after a client, beside live marks."""
    monkeypatch.setattr(turnstile, "SWEEP_EVERY", 1)
    with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        prepare_tables(db, Path("memory"), "boot", lambda: 0.0, lambda: False)

        def client(space: str, now: float) -> turnstile.TurnstileTransaction:
            return turnstile.TurnstileTransaction(
                db,
                prefix=space,
                inbox="me",
                now=now,
                tokens_us=lambda: 1.0,
                check_alive=lambda inbox: True,
                clients=list,
            )

        for space in ("0::", "4:once:"):
            for number in range(marks):
                client(space, 0).enter(Turnstile(MARK, f"done:{number}", 1), Claim("id", 1, 100, ""), True)
            for kind in ("lock", MARK, "semaphore"):
                client(space, 0).enter(Turnstile(kind, "expired", 1), Claim("id", 1, 1, ""), True)
                client(space, 0).enter(Turnstile(kind, "of the ended", 1), Claim("id", 1, 100, "ended"), True)
        steps: list[None] = []
        db.set_progress_handler(lambda: steps.append(None), 1)
        client("0::", 2).renew([(Turnstile(MARK, "done:0", 1), Claim("id", 1, 100, ""))])
        client("0::", 2).remove_claims_of(["ended"])
        db.set_progress_handler(None, 1)
        assert db.execute("SELECT count(*) FROM claim").fetchone() == (2 * marks,)
        return len(steps)


def test_clean_up_on_sqlite_reads_no_live_mark(monkeypatch: pytest.MonkeyPatch) -> None:
    assert sqlite_steps(500, monkeypatch) == sqlite_steps(5, monkeypatch)
