"""A transaction of Django keeps the locks of any blocking client under which it was used, and no others."""

import pickle
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from django.core.cache import caches
from django.db import connection, connections, transaction
from django.db.utils import ConnectionHandler
from django.test import override_settings
from psycopg.conninfo import conninfo_to_dict

import holdfast
from holdfast import testing
from holdfast._clients import until_commit
from holdfast.integrations.celery import locked
from holdfast.integrations.django import lock_until_commit
from holdfast.lab.servers import eventually
from holdfast.sync.lock import JobLock
from tests.support.django_live import clients
from tests.support.interruption_points import SignalAt
from tests.support.releases import launcher

pytestmark = pytest.mark.live

URL = "memory://lock-rule"


@pytest.fixture
def hf() -> Iterator[Any]:
    with holdfast.connect(URL) as client:
        yield client


@pytest.fixture
def other() -> Iterator[Any]:
    with holdfast.connect(URL) as client:
        yield client


@pytest.fixture
def timed() -> Iterator[Any]:
    """A client whose clock the test advances."""
    with testing.client() as client:
        yield client


class Failed(Exception):
    """Rolls a transaction back."""


@contextmanager
def rolled_back() -> Iterator[None]:
    with suppress(Failed), transaction.atomic():
        yield
        raise Failed


def sql(using: str = "default") -> None:
    with connections[using].cursor() as cursor:
        cursor.execute("SELECT 1")


def nothing() -> None:
    pass


def in_block(lock: Any, work: Callable[[], object] = sql) -> Any:
    with lock as lease:
        work()
    return lease


def in_block_of_lease(lock: Any, work: Callable[[], object] = sql) -> Any:
    return in_block(lock.acquire(), work)


def release_lease(lock: Any, work: Callable[[], object] = sql) -> Any:
    lease = lock.acquire()
    work()
    lease.release()
    return lease


def release_lock(lock: Any, work: Callable[[], object] = sql) -> Any:
    lease = lock.try_acquire()
    work()
    (lease if isinstance(lock, holdfast.LockSet) else lock).release()  # a set has no release()
    return lease


def release_in_block(lock: Any, work: Callable[[], object] = sql) -> Any:
    with lock as lease:
        work()
        lease.release()
    return lease


ENDINGS = [in_block, in_block_of_lease, release_lease, release_lock, release_in_block]

KINDS: dict[str, Callable[..., Any]] = {
    "lock": lambda hf, **options: hf.lock("x", **options),
    "reentrant": lambda hf, **options: hf.lock("x", reentrant=True, **options),
    "sticky": lambda hf, **options: hf.lock("x", sticky=True, **options),
    "set": lambda hf, **options: hf.locks(["x", "y"], **options),
    "write": lambda hf, **options: hf.rwlock("x", **options).write(),
}


def in_thread(function: Callable[..., Any], *args: Any) -> Any:
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()


def is_free(lock: Any) -> bool:
    """Return whether another thread gets the lock."""

    def probe() -> bool:
        lease = lock.try_acquire()
        if lease is not None:
            lease.release()
        return lease is not None

    return bool(in_thread(probe))


# -- which locks are kept


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("outcome", [transaction.atomic, rolled_back])
def test_a_lock_under_which_sql_ran_lasts_until_the_transaction_ends(
    hf: Any, kind: str, ending: Any, outcome: Any
) -> None:
    lock = KINDS[kind](hf, timeout_s=0)
    with outcome():
        for work in (sql, nothing, sql, *[sql] * 10):
            ending(lock, work)
            assert not is_free(lock)
        assert all(len(hf._held_leases.acquisitions(key)) <= 2 for key in hf._held_leases.by_key)  # nothing piles up
    assert is_free(lock)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("ending", ENDINGS)
def test_a_lock_under_which_no_sql_ran_ends_at_once(hf: Any, kind: str, ending: Any) -> None:
    lock = KINDS[kind](hf)
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SELECT 1")
        ending(lock, nothing)
        assert is_free(lock)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("ending", ENDINGS)
def test_a_lock_with_transaction_false_ends_at_once(hf: Any, kind: str, ending: Any) -> None:
    lock = KINDS[kind](hf, transaction=False)
    with transaction.atomic():
        ending(lock)
        assert is_free(lock)


@pytest.mark.parametrize("ending", ENDINGS)
def test_lock_until_commit_is_kept_without_any_sql(other: Any, ending: Any) -> None:
    with clients({"URL": URL}):
        with transaction.atomic():
            ending(lock_until_commit("x"), nothing)
            assert not is_free(other.lock("x"))
        assert is_free(other.lock("x"))
        with pytest.raises(holdfast.Misuse, match="always keeps"):
            lock_until_commit("x", transaction=False)


def test_the_option_transaction_takes_no_session(hf: Any) -> None:
    with pytest.raises(holdfast.Misuse, match="must be True or False"):
        hf.lock("x", transaction="session")


@pytest.mark.parametrize("ending", [in_block, release_lock])
def test_shared_locks_pairs_and_the_lock_of_migrate_end_at_once(hf: Any, other: Any, ending: Any) -> None:
    with transaction.atomic():
        ending(hf.rwlock("x").read())
        ending(hf.semaphore("x", 1))
        ending(holdfast.Both(hf.lock("old"), hf.lock("new")))
        ending(JobLock.like(hf.lock("migrate")))
        assert is_free(other.rwlock("x").write())
        assert is_free(other.semaphore("x", 1))
        assert is_free(other.locks(["old", "new", "migrate"]))


def test_once_with_transaction_false_frees_its_lock_at_once(hf: Any) -> None:
    with transaction.atomic():
        hf.once("once:x", transaction=False).call(sql)
        assert is_free(hf.lock("once:x"))


def test_the_lock_of_a_fill_ends_at_once(other: Any) -> None:
    backend = {"BACKEND": "holdfast.integrations.django.cache.ShardedCache", "LOCATION": "memory://fill"}
    with clients({"URL": URL}) as hf, override_settings(CACHES={"default": backend}), transaction.atomic():
        cache = caches["default"]
        names: list[str] = []

        def compute() -> int:
            sql()
            names.extend(state.turnstile.name for state in hf.session.claim_states.values())
            return 1

        cache.get_or_set("price", compute)
        cache.store.close()
        (name,) = names
        assert is_free(other.lock(name))


@pytest.mark.parametrize(("work", "is_kept"), [(sql, True), (nothing, False)])
def test_an_attached_lease_follows_the_rule(hf: Any, other: Any, work: Any, is_kept: bool) -> None:
    text = other.lock("x").acquire().detach()
    with transaction.atomic():
        in_block(hf.attach(text), work)
        assert is_free(other.lock("x")) is not is_kept
    assert is_free(other.lock("x"))


def test_a_celery_task_follows_the_rule_with_any_client(hf: Any) -> None:
    with transaction.atomic():
        locked(hf, "x")(sql)()
        locked(hf, "y")(nothing)()
        assert [is_free(hf.lock(name)) for name in "xy"] == [False, True]


# -- what counts as a use

USES: dict[str, Callable[[Any], object]] = {
    "execute": lambda cursor: cursor.execute("SELECT 1"),
    "executemany": lambda cursor: cursor.executemany("INSERT INTO numbers VALUES (%s)", [[1]]),
    "callproc": lambda cursor: cursor.callproc("now"),
    "copy": lambda cursor: in_block(cursor.copy("COPY numbers FROM STDIN"), nothing),
    "fetch": lambda cursor: cursor.fetchone(),
    "iterate": list,
    "the driver's cursor": lambda cursor: cursor.cursor.execute("SELECT 1"),
    "the driver's connection": lambda _: connections["default"].connection.execute("SELECT 1"),
    "a server-side cursor": lambda _: connections["default"].chunked_cursor().close(),
    "on_commit": lambda _: transaction.on_commit(nothing),
}


@pytest.fixture
def on_postgres(postgres_url: str) -> Iterator[Any]:
    """Make PostgreSQL this thread's default database."""
    options = conninfo_to_dict(postgres_url)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
    before = connections["default"]
    connections["default"] = postgres = ConnectionHandler({"default": database})["default"]
    yield postgres
    connections["default"] = before
    postgres.close()


@pytest.mark.parametrize("is_debug", [False, True])
def test_any_use_counts_also_of_a_cursor_from_before_the_lock(hf: Any, on_postgres: Any, is_debug: bool) -> None:
    on_postgres.force_debug_cursor = is_debug
    with on_postgres.cursor() as cursor:
        cursor.execute("CREATE TEMPORARY TABLE numbers (number int)")
        for name, use in USES.items():
            with transaction.atomic():
                cursor.execute("SELECT 1")
                with hf.lock("x"):
                    use(cursor)
                assert not is_free(hf.lock("x")), name
            assert is_free(hf.lock("x")), name


FIRST_LOCK = """
import holdfast
hf = holdfast.connect("memory://")  # before Django is imported

from django.conf import settings
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
import django
django.setup()
early = hf.lock("early").acquire()  # before the first connection

from django.db import connection, transaction
with transaction.atomic(), connection.cursor() as cursor:
    with hf.lock("used"):
        cursor.executescript
    with hf.lock("unused"):
        pass
    early.release()
    print([name for name in ("early", "used", "unused") if hf.lock(name).holders()])
"""


def test_the_rule_holds_from_the_first_lock_of_a_client_that_is_older_than_django() -> None:
    assert subprocess.check_output([sys.executable, "-c", FIRST_LOCK], text=True) == "['early', 'used']\n"


def test_locks_work_in_a_test_that_forbids_queries(hf: Any) -> None:
    with mock.patch("django.db.backends.utils.CursorWrapper", side_effect=RuntimeError("no queries")):
        in_block(hf.lock("x"), nothing)
    assert is_free(hf.lock("x"))


def test_only_the_database_that_was_used_keeps_the_lock(hf: Any) -> None:
    with transaction.atomic():
        with transaction.atomic("other"):
            in_block(hf.lock("x"), lambda: sql("other"))
            assert not is_free(hf.lock("x"))
        assert is_free(hf.lock("x"))


@pytest.mark.parametrize(("work", "is_kept"), [(sql, True), (nothing, False)])
def test_a_transaction_that_begins_under_a_lock_keeps_it_only_for_its_own_sql(
    hf: Any, work: Any, is_kept: bool
) -> None:
    lease = hf.lock("x").acquire()
    sql()
    with transaction.atomic():
        sql()
    with transaction.atomic():
        work()
        lease.release()
        assert is_free(hf.lock("x")) is not is_kept
    assert is_free(hf.lock("x"))


# -- when a kept lock ends


def test_the_rollback_of_a_savepoint_from_after_the_acquisition_frees_no_lock(hf: Any) -> None:
    with transaction.atomic():
        with rolled_back():
            lease = hf.lock("x").acquire()
            sql()
            with rolled_back():
                lease.release()
            assert not is_free(hf.lock("x"))
        assert is_free(hf.lock("x"))


@pytest.mark.parametrize("finish", [transaction.commit, transaction.rollback])
def test_without_autocommit_a_kept_lock_ends_with_the_manual_commit_or_rollback(hf: Any, finish: Any) -> None:
    transaction.set_autocommit(False)
    try:
        for _ in range(2):
            with transaction.atomic():
                in_block(hf.lock("x"))
                lease = hf.lock("y").acquire()
                sql()
            lease.release()
            assert [is_free(hf.lock(name)) for name in "xy"] == [False, False]
            finish()
            assert is_free(hf.locks(["x", "y"]))
    finally:
        transaction.set_autocommit(True)


@pytest.mark.parametrize("outcome", [transaction.atomic, rolled_back])
@pytest.mark.parametrize("end", [holdfast.Lease.release, lambda lease: in_block(lease, nothing)])
def test_a_release_in_another_thread_leaves_the_lock_to_the_transaction_that_used_it(
    hf: Any, outcome: Any, end: Any
) -> None:
    with outcome():
        lease = hf.lock("x").acquire()
        sql()
        in_thread(end, lease)
        assert not is_free(hf.lock("x"))
        in_block(hf.lock("x", timeout_s=0))
    assert is_free(hf.lock("x"))


def test_a_block_in_another_thread_frees_the_lock_if_the_transaction_has_just_committed(hf: Any) -> None:
    with transaction.atomic():
        lease = hf.lock("x").acquire()
        sql()
        callbacks = [*connection.run_on_commit]  # as Django has them while it calls them
    in_thread(in_block, lease, nothing)
    assert callbacks
    assert is_free(hf.lock("x"))


def test_a_transaction_keeps_a_lease_that_another_thread_has_acquired(hf: Any) -> None:
    lease = in_thread(hf.lock("x").acquire)
    with transaction.atomic():
        in_block(lease)
        assert not is_free(hf.lock("x"))
    assert is_free(hf.lock("x"))


@pytest.mark.parametrize("outcome", [transaction.atomic, rolled_back])
def test_closing_the_client_does_not_free_a_kept_lock(other: Any, outcome: Any) -> None:
    with outcome():
        with holdfast.connect(URL) as hf:
            in_block(hf.locks(["x", "y"]))
            hf.lock("never released").acquire()
        with pytest.raises(holdfast.Misuse, match="closed"):
            hf.lock("z").acquire()
        assert [is_free(other.lock(name)) for name in "xy"] == [False, False]
    assert is_free(other.locks(["x", "y", "never released"]))


def test_closing_the_client_leaves_an_unreleased_lock_to_the_transaction_that_used_it(other: Any) -> None:
    with transaction.atomic():
        with holdfast.connect(URL) as hf:
            hf.lock("x").acquire()
            hf.locks(["y"]).acquire()
            sql()
        assert [is_free(other.lock(name)) for name in "xy"] == [False, False]
    assert is_free(other.locks(["x", "y"]))


def test_a_released_lease_reads_as_released_and_a_second_release_frees_nothing(hf: Any) -> None:
    lock = hf.lock("x")
    with transaction.atomic(), ThreadPoolExecutor(1) as pool:
        lease = lock.acquire()
        watcher = pool.submit(lease.wait_lost, 60)
        eventually(lambda: len(lease._claim_state.watchers) == 2)
        sql()
        lease.release()
        assert lease.state == "RELEASED"
        assert watcher.result(30) is False
        lease.release()
        lock.release()
        in_block(lock).release()
        assert not is_free(lock)
    assert is_free(lock)


def test_a_block_may_release_its_lock_and_acquire_it_again(hf: Any) -> None:
    lock = hf.lock("x", timeout_s=0)
    with transaction.atomic(), lock:
        sql()
        lock.release()
        lock.acquire()
    assert is_free(lock)


def test_a_set_with_a_lost_lease_raises_and_its_other_locks_are_kept(timed: Any) -> None:
    with transaction.atomic():
        leases = timed.locks(["x", "y"]).acquire()
        sql()
        timed.evict("x")
        timed.clock.advance(20)
        with pytest.raises(holdfast.LeaseLost):
            in_block(leases)
        assert timed.lock("y").holders()
    assert not timed.lock("y").holders()


class Interrupt(BaseException):
    """Stands for Ctrl-C or a time limit."""


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["lock", "reentrant", "sticky", "set"])
@pytest.mark.parametrize("is_kept_before", [False, True])
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited", "ignore:a lease on:ResourceWarning")
def test_an_interrupted_block_neither_frees_the_lock_before_the_commit_nor_leaves_it_held(
    hf: Any, kind: str, is_kept_before: bool
) -> None:
    def interrupt() -> None:
        raise Interrupt

    lock = KINDS[kind](hf, timeout_s=30)
    is_used = False

    def use() -> None:
        nonlocal is_used
        sql()
        is_used = True

    package = str(Path(holdfast.__file__).parent)
    ours = tuple(f"{package}/{part}" for part in ("sync", "_orms", "_clients/until_commit", "core/ownership/held"))
    for place in range(1000):
        is_used = False
        with transaction.atomic():
            if is_kept_before:
                in_block(lock, use)
            with suppress(Interrupt), SignalAt(place, interrupt, ours) as signal:
                in_block(lock, use)
            assert not (is_used and is_free(lock)), signal.where
        eventually(lambda: is_free(lock))
        if not signal.where:
            return
    pytest.fail("the places do not end, so each interrupt leaves something behind")


@pytest.mark.parametrize("kind", ["lock", "sticky", "set"])
@pytest.mark.parametrize(("work", "is_kept"), [(sql, True), (nothing, False)])
def test_an_interrupted_release_neither_frees_the_lock_before_the_commit_nor_leaves_it_held(
    hf: Any, kind: str, work: Any, is_kept: bool
) -> None:
    lock = KINDS[kind](hf)
    used_since = until_commit.StartingPoint.used_since
    interrupts = [Interrupt()]

    def interrupt_once(start: Any) -> Any:
        if interrupts:
            raise interrupts.pop()
        return used_since(start)

    with transaction.atomic():
        lease = lock.acquire()
        work()
        with mock.patch.object(until_commit.StartingPoint, "used_since", interrupt_once), pytest.raises(Interrupt):
            lease.release()
        eventually(lambda: is_free(lock) is not is_kept)
    eventually(lambda: is_free(lock))


# -- acquiring a kept lock again

LIMITS = [{"max_hold_s": 10}, {"renew": False, "ttl_s": 10}]


@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize("kind", KINDS)
def test_a_time_limit_of_a_later_acquisition_does_not_shorten_the_kept_lock(timed: Any, kind: str, limit: Any) -> None:
    with transaction.atomic():
        lease = in_block(KINDS[kind](timed))
        release_lease(KINDS[kind](timed, **limit))
        timed.clock.advance(60)
        lease.ensure_held()


@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize("kind", KINDS)
def test_a_later_acquisition_that_is_never_released_still_expires(timed: Any, kind: str, limit: Any) -> None:
    with transaction.atomic():
        in_block(KINDS[kind](timed))
        lease = KINDS[kind](timed, **limit).acquire()
    timed.clock.advance(9)
    lease.ensure_held()
    timed.clock.advance(2)
    with pytest.raises(holdfast.LeaseLost):
        lease.ensure_held()
    timed.clock.advance(20)
    assert is_free(KINDS[kind](timed))


def test_a_later_acquisition_can_be_extended_beyond_the_commit(timed: Any) -> None:
    with transaction.atomic():
        in_block(timed.lock("x"))
        lease = timed.lock("x", max_hold_s=10).acquire()
        lease.extend(30)
    timed.clock.advance(29)
    assert lease.is_held
    timed.clock.advance(2)
    assert not lease.is_held


@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize("kind", KINDS)
def test_each_acquisition_of_a_kept_lock_gets_its_whole_time(timed: Any, kind: str, limit: Any) -> None:
    with transaction.atomic():
        for _ in range(4):
            release_lease(KINDS[kind](timed, **limit), lambda: (sql(), timed.clock.advance(6)))
        in_block(KINDS[kind](timed), lambda: timed.clock.advance(60))


def test_a_transaction_takes_the_lock_of_the_cache_again(other: Any) -> None:
    backend = {"BACKEND": "holdfast.integrations.django.cache.ShardedCache", "LOCATION": "memory://"}
    with clients({"URL": URL}), override_settings(CACHES={"default": backend}):
        cache = caches["default"]
        lock = other.lock(cache.lock("x").name)
        with transaction.atomic():
            release_lock(cache.lock("x"), nothing)
            assert is_free(lock)
            in_block(cache.lock("x"))
            release_lock(cache.lock("x", timeout=30))
            in_block(cache.lock("x", timeout=30, blocking_timeout=0))
            assert not is_free(lock)
        assert is_free(lock)
        cache.store.close()


@pytest.mark.parametrize("kind", KINDS)
def test_another_client_is_refused_at_once_a_lock_that_the_transaction_keeps(hf: Any, other: Any, kind: str) -> None:
    with transaction.atomic():
        in_block(KINDS[kind](hf))
        for ending in (in_block, release_lease):
            for options in ({}, {"timeout_s": 600}, {"transaction": False}):
                with pytest.raises(holdfast.Misuse, match="through another client"):
                    ending(KINDS[kind](other, **options))
        assert KINDS[kind](other).try_acquire() is None
        with holdfast.connect(URL, namespace="elsewhere") as unrelated:
            in_block(KINDS[kind](unrelated))
    in_block(KINDS[kind](other))


def test_a_job_of_another_client_is_not_skipped_for_the_transactions_own_lock(hf: Any, other: Any) -> None:
    with transaction.atomic():
        in_block(hf.lock("x"))
        with pytest.raises(holdfast.Misuse, match="through another client"):
            other.lock("x", on_busy="skip")(nothing)()


def test_a_pair_that_fails_leaves_the_kept_lock_as_it_was(hf: Any, other: Any) -> None:
    with transaction.atomic(), other.lock("new"):
        in_block(hf.lock("old"))
        assert holdfast.Both(hf.lock("old"), hf.lock("new")).try_acquire() is None
        assert not is_free(other.lock("old"))


# -- the limit on waits


@pytest.mark.parametrize("kind", KINDS)
def test_the_wait_of_any_client_in_a_transaction_is_limited(
    hf: Any, other: Any, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(until_commit, "DEADLOCK_S", 0.05)
    with KINDS[kind](other), transaction.atomic(), pytest.raises(holdfast.AcquireTimeout, match="may be a deadlock"):
        in_block(KINDS[kind](hf))


@pytest.mark.parametrize("make", [lambda hf: hf.lock("x", transaction=False), lambda hf: hf.semaphore("x", 1)])
def test_a_lock_outside_the_rule_waits_without_a_limit(
    hf: Any, other: Any, make: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(until_commit, "DEADLOCK_S", 0.0)
    lease = make(other).acquire()
    releaser = threading.Thread(target=lambda: (eventually(make(other).waiters), lease.release()))
    releaser.start()
    with transaction.atomic():
        in_block(make(hf))
    releaser.join()


# -- pickles

PICKLING = """
import pickle, sys
from django.conf import settings
settings.configure(HOLDFAST={"URL": sys.argv[1]})
from holdfast.integrations.django import hf, lock_until_commit
locks = hf.lock("a"), lock_until_commit("b"), hf.locks(["c"]), hf.rwlock("d").write()
sys.stdout.buffer.write(pickle.dumps((hf, locks, hf.rwlock("e"), hf.rwlock("f").read())))
"""

UNPICKLING = """
import pickle, sys
from collections.abc import Mapping
from django.conf import settings
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
from django.db import transaction
hf, rwlock, locks = pickle.load(sys.stdin.buffer)
for lock in (hf.lock("a"), rwlock.write(), *locks):
    with transaction.atomic():
        with lock as lease:
            pass
        single = lease["d"] if isinstance(lease, Mapping) else lease
        print("kept" if single.is_held else "ended")
"""


@pytest.mark.parametrize("is_passed_on", [False, True])
def test_0_7_0_follows_transactions_with_the_pickles_of_hf_and_its_locks(tmp_path: Path, is_passed_on: bool) -> None:
    with clients({"URL": f"sqlite:///{tmp_path}/locks.db"}) as hf:
        kept = [lock_until_commit("b"), hf.lock("c"), hf.locks(["d"]), hf.rwlock("e").write()]
        data = pickle.dumps((hf, hf.rwlock("f"), [*kept, hf.rwlock("g").read(), hf.semaphore("h", 1)]))
    if is_passed_on:
        loaded = pickle.loads(data)
        with loaded[0]:
            data = pickle.dumps(loaded)
    command = [*launcher("0.7.0"), sys.executable, "-P", "-c", UNPICKLING]
    assert subprocess.check_output(command, input=data).split() == [b"kept"] * 6 + [b"ended"] * 2


def test_a_pickled_lock_of_hf_keeps_its_kind_and_options(tmp_path: Path) -> None:
    with clients({"URL": f"sqlite:///{tmp_path}/locks.db"}) as hf:
        lock = hf.rwlock("x", ttl_s=77, transaction=False).write()
        loaded = pickle.loads(pickle.dumps(lock))
    with loaded._client:
        assert type(loaded) is holdfast.Lock
        assert loaded._spec == lock._spec


def test_the_pickles_of_0_7_0_open_and_follow_transactions(tmp_path: Path) -> None:
    command = [*launcher("0.7.0"), sys.executable, "-P", "-c", PICKLING, f"sqlite:///{tmp_path}/locks.db"]
    data = subprocess.check_output(command)
    assert b"RWLockUntilCommit" in data
    hf, locks, rwlock, reader = pickle.loads(data)
    with hf, transaction.atomic():
        for lock in (*locks, rwlock.write(), hf.lock("g")):
            in_block(lock)
            assert not is_free(lock)
        in_block(reader)
        assert is_free(hf.rwlock("f").write())
