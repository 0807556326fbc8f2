"""Once per period and once per key, in virtual time."""

import asyncio
import contextlib
import functools
import itertools
import json
import pickle
import random
from collections.abc import Iterable
from dataclasses import make_dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from types import SimpleNamespace
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from holdfast import KeyReused, LeaseLost, Misuse, NoResult, OutcomeUnknown, current_run, testing
from holdfast._runtime.threads import drive
from holdfast.core.once import KeyRun, periods, set_mark
from holdfast.engines.memory import CAPABILITIES
from tests.support.apis import Api, go

DAY_S = 86_400
NOON = datetime(2031, 5, 5, 12, tzinfo=UTC).timestamp()

both_apis = pytest.mark.parametrize("api", [Api("sync"), Api("aio")], ids=lambda api: api.name)


def runs(calls: Iterable[float], period_s: float, tz: str = "UTC") -> list[float]:
    """Return the calls that run, of those at these times."""
    rules, last, found = periods(CAPABILITIES, "x", period_s, None, tz, False), None, []
    for at in calls:
        if (number := rules.due(at, last)) is not None:
            last = {"at": at, "number": number, "period_s": period_s}
            found.append(at)
    return found


@pytest.mark.parametrize("period_s", [60, 3600, DAY_S])
def test_each_tick_runs_once_wherever_it_falls_around_a_boundary(period_s: int) -> None:
    draw = random.Random(1)
    for phase_s in [*range(-40, 41, 2), period_s // 2]:
        ticks = [NOON + DAY_S / 2 + tick * period_s + phase_s for tick in range(12)]
        calls = [tick + draw.uniform(-7, 7) for tick in ticks for _ in range(3)]
        assert runs(calls, period_s) == calls[::3]


@pytest.mark.parametrize("tz", ["Europe/London", "America/New_York", "America/Santiago", "Australia/Lord_Howe"])
@pytest.mark.parametrize("hours", [6, 24])
@pytest.mark.parametrize("after_s", [-3, 0, 1800, 9000])
def test_a_local_cron_runs_each_tick_of_a_year_with_daylight_saving(tz: str, hours: int, after_s: int) -> None:
    first = datetime(2025, 1, 1, tzinfo=ZoneInfo(tz)) + timedelta(seconds=after_s)
    ticks = [first + timedelta(hours=hours * count) for count in range(365 * 24 // hours)]
    # A time that the clock shows twice fires twice, and one that it skips does not fire.
    ticks = [tick for tick in ticks if tick.astimezone(UTC).astimezone(tick.tzinfo) == tick]
    calls = [tick.replace(fold=fold).timestamp() for tick in ticks for fold in (0, 1)]
    assert runs(calls, hours * 3600, tz) == calls[::2]


def test_an_hourly_job_runs_25_times_on_the_longest_day() -> None:
    midnight = datetime(2025, 10, 26, tzinfo=ZoneInfo("Europe/Berlin")).timestamp()
    hours = [midnight + hour * 3600 for hour in range(25)]
    assert runs(hours, 3600, "Europe/Berlin") == hours
    assert runs(hours, DAY_S, "Europe/Berlin") == [midnight]


@pytest.mark.parametrize(("period_s", "form", "begins"), [(3600, "%M", "00"), (7 * DAY_S, "%w %H:%M", "1 00:00")])
def test_frequent_calls_run_when_a_local_period_begins(period_s: int, form: str, begins: str) -> None:
    calls = range(int(NOON), int(NOON) + 3 * period_s, 60 if period_s == 3600 else 1800)
    _, *later = runs(calls, period_s, "Asia/Kolkata")
    assert [f"{datetime.fromtimestamp(at, ZoneInfo('Asia/Kolkata')):{form}}" for at in later] == [begins] * 3


def test_a_call_just_before_midnight_is_a_duplicate_of_the_run_at_noon() -> None:
    assert runs([NOON, NOON + DAY_S / 2 - 5, NOON + DAY_S / 2 + 40], DAY_S) == [NOON, NOON + DAY_S / 2 + 40]


@both_apis
@pytest.mark.parametrize("at_most_once", [False, True])
def test_a_failed_run_of_a_period_is_repeated_unless_at_most_once(api: Api, at_most_once: bool) -> None:
    async def scenario(hf: Any) -> None:
        hf.session.runtime.wall = lambda: NOON
        once = hf.once_per("job", DAY_S, tz="UTC", at_most_once=at_most_once)
        with pytest.raises(ZeroDivisionError):
            await go(once.call(api.function(lambda: 1 / 0)))
        works = api.function(lambda: "ran")
        assert [await go(once.call(works)) for _ in range(2)] == [None if at_most_once else "ran", None]
        hf.session.runtime.wall = lambda: NOON + DAY_S
        assert await go(once.call(works)) == "ran"
        half = hf.once_per("job:{divisor}", DAY_S)(api.function(lambda divisor: 1 / divisor))
        assert [await go(half(divisor)) for divisor in (2, 4, 2)] == [0.5, 0.25, None]

    api.run(scenario)


@both_apis
def test_periods_follow_the_clock_of_a_test(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        job = hf.once_per("job", DAY_S, tz="UTC")(api.function(lambda: "ran"))
        assert await go(job()) == "ran"
        await go(hf.clock.advance(DAY_S))
        assert await go(job()) == "ran"

    api.run(scenario)


def test_a_changed_period_counts_from_the_last_run(hf: Any) -> None:
    def call(after_s: float, period_s: float) -> Any:
        hf.session.runtime.wall = lambda: NOON + after_s
        return hf.once_per("job", period_s, tz="UTC").call(lambda: "ran")

    assert [call(0, DAY_S), call(60, 3600), call(3600, 3600), call(7200, DAY_S)] == ["ran", None, "ran", None]
    assert call(DAY_S, DAY_S) == "ran"


def test_a_record_from_the_future_or_of_another_program_is_reported(hf: Any) -> None:
    job = hf.once_per("job", DAY_S)(lambda: "ran")
    hf.session.runtime.wall = lambda: NOON + 365 * DAY_S
    job()
    hf.session.runtime.wall = lambda: NOON
    with pytest.raises(Misuse, match=r"in the future.*drop"):
        job()
    for value, message in ((b"mine", "something else"), (b'{"once": 2}', "newer release")):
        with hf.lock("job") as lease:
            hf.cell("once:job").open(lease).put(value)
        with pytest.raises(Misuse, match=message):
            job()
    hf.cell("once:job").drop()
    assert job() == "ran"


@both_apis
@pytest.mark.parametrize("result", [None, 0, "", [], False, {"é\ud800": (1, 2)}, "x" * 4094], ids=lambda _: "")
def test_a_duplicate_gets_the_stored_result_until_it_expires(api: Api, result: Any) -> None:
    async def scenario(hf: Any) -> None:
        ran: list[str] = []

        def body(key: str) -> Any:
            ran.append(key)
            return result

        handle = hf.once("hook:{key}", keep_s=100)(api.function(body))
        assert [await go(handle(key)) for key in "aba"] == [json.loads(json.dumps(result))] * 3
        for expected in ("ab", "aba"):
            await go(hf.clock.advance(60))
            await go(handle(key="a"))
            assert "".join(ran) == expected

    api.run(scenario)


@both_apis
def test_a_failed_key_runs_again_unless_at_most_once(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        retried, works = hf.once("a"), api.function(lambda: 1)
        strict = hf.once("b", at_most_once=True, same_arguments=False)
        for once in (retried, strict):
            with pytest.raises(ZeroDivisionError):
                await go(once.call(api.function(lambda: 1 / 0)))
        assert await go(retried.call(works)) == 1
        with pytest.raises(NoResult, match="forget"):
            await go(strict.call(works))
        for number in (2, 3):
            assert [await go(strict.forget()) for _ in range(2)] == [True, False]
            assert await go(strict.call(api.function(lambda given: given), number)) == number

    api.run(scenario)


@pytest.mark.parametrize("prefix", ["once:", "once-begun:", "done:", "begun:"])
def test_no_lock_and_no_other_key_is_taken_for_a_record(hf: Any, prefix: str) -> None:
    once = hf.once("a", at_most_once=True)
    with hf.lock(prefix + "a"):
        assert once.call(lambda: 1) == 1
    assert hf.once(prefix + "a", timeout_s=0).call(lambda: 2) == 2
    assert once.call(pytest.fail) == 1


@pytest.mark.parametrize("recipe", ["once", "once_per"])
def test_a_placeholder_that_nothing_fills_does_not_make_all_calls_duplicates(hf: Any, recipe: str) -> None:
    for name in ("hook:{id}", "hook:{event.id}", "{event[id]}"):
        with pytest.raises(Misuse, match="placeholder"):
            getattr(hf, recipe)(name, DAY_S).call(pytest.fail)
    for name in ("{c0ffee00-1234}", '{"id": 1}', "{"):
        assert getattr(hf, recipe)(name, DAY_S).call(lambda: 1) == 1


@both_apis
@pytest.mark.parametrize("recipe", ["once", "once_per"])
def test_work_that_nobody_awaits_is_not_recorded_as_done(api: Api, recipe: str) -> None:
    async def work() -> None: ...

    async def forgets_to_await() -> Any:
        return work()

    async def scenario(hf: Any) -> None:
        once = getattr(hf, recipe)("a", DAY_S)
        with pytest.raises(Misuse, match="returned <coroutine"):
            await go(once.call(forgets_to_await if api.name == "aio" else work.__call__))
        assert await go(once.call(api.function(lambda: 1))) == 1

    api.run(scenario)


def test_duplicates_that_arrive_during_a_run_wait_and_one_takes_over_from_a_failure() -> None:
    all_wait, waiting = asyncio.Event(), itertools.count(1)

    def hook(event: Any) -> None:
        if event.kind == "waiting" and next(waiting) == 3:
            all_wait.set()

    async def scenario(hf: Any) -> None:
        attempts = itertools.count()

        @hf.once("a")
        async def handle() -> float:
            await all_wait.wait()
            return 1 / next(attempts)

        first = asyncio.create_task(handle())
        others = [asyncio.create_task(handle()) for _ in range(3)]
        assert await asyncio.gather(*others) == [1.0] * 3
        assert isinstance(first.exception(), ZeroDivisionError)

    Api("aio").run(scenario, hooks=[hook])


@pytest.mark.parametrize(("recipe", "op"), [("once", "enter"), ("once", "renew"), ("once_per", "put")])
@pytest.mark.parametrize("done", [False, True])
def test_a_run_is_recorded_after_an_outage_longer_than_the_patience(recipe: str, op: Any, done: bool) -> None:
    with testing.client(patience_s=0.05) as hf:
        hf.session.runtime.wall = lambda: NOON  # type: ignore[method-assign]
        once = getattr(hf, recipe)("a", DAY_S)
        once.call(lambda: bool(hf.engine.unavailable(times=12, op=op, done=done)))
        once.call(pytest.fail)


def test_a_run_that_cannot_be_recorded_says_that_it_has_run(hf: Any) -> None:
    with pytest.raises(OutcomeUnknown, match="'a' has run"):
        hf.once("a").call(lambda: bool(hf.engine.unavailable(op="enter")))


def test_a_cancellation_after_the_work_still_records_it() -> None:
    async def scenario(hf: Any) -> None:
        async def work() -> str:
            hf.engine.unavailable(times=1, op="enter")
            task.cancel()
            return "first"

        task = asyncio.create_task(hf.once("a").call(work))
        await asyncio.wait([task])
        assert task.cancelled()
        assert await hf.once("a").call(work) == "first"

    Api("aio").run(scenario)


def test_the_engine_in_memory_drops_expired_keys(hf: Any) -> None:
    for key in range(400):
        hf.once(str(key), keep_s=1).call(int)
        if key % 20 == 0:
            hf.clock.advance(2)
    assert len(hf.engine.queues) < 120


@pytest.mark.parametrize(
    "options",
    [{"period_s": "1d"}, {"period_s": 0}, {"period_s": float("nan")}, {"slack_s": 31}, {"tz": "Mars"}, {"tz": 1}],
    ids=str,
)
def test_bad_settings_are_refused_at_once(hf: Any, options: dict[str, Any]) -> None:
    with pytest.raises(Misuse, match=r"period|slack|time zone"):
        hf.once_per("a", **{"period_s": 60, **options})


# -- what a run is told, and when it begins


@both_apis
def test_the_work_knows_its_lease_and_its_period(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        hf.session.runtime.wall = lambda: NOON
        look = api.function(lambda: [current_run().lease.name, current_run().lease.is_held, str(current_run().period)])
        daily = hf.once_per("job", timedelta(days=1), tz="Europe/Berlin")
        assert await go(daily.call(look)) == ["job", True, "2031-05-05 00:00:00+02:00"]
        assert await go(hf.once("key").call(look)) == ["key", True, "None"]
        with pytest.raises(Misuse, match="only inside"):
            current_run()

    api.run(scenario)


@pytest.mark.parametrize("tz", ["Europe/London", "America/Santiago", "Australia/Lord_Howe", "Asia/Kolkata"])
@pytest.mark.parametrize("period_s", [3600, DAY_S, 7 * DAY_S])
def test_a_period_has_one_beginning_from_wherever_it_is_seen(tz: str, period_s: int) -> None:
    rules, first = periods(CAPABILITIES, "x", period_s, None, tz, False), datetime(2025, 1, 1, tzinfo=UTC).timestamp()
    for at in range(int(first), int(first) + 365 * DAY_S, 5 * 3600 + 7):
        number = rules._number(at)
        start = rules.start_of(number, at)
        assert (rules._number(start - 1) < number, rules._number(start), start <= at) == (True, number, True)
        assert rules.start_of(number, start - 1) == start


def on_a_clock(hf: Any) -> list[float]:
    """Return the wall clock of a client, which only its sleeps and the test turn."""
    clock = [NOON]

    async def sleep(seconds: float) -> None:
        clock[0] += seconds

    hf.session.runtime.wall, hf.session.runtime.sleep = lambda: clock[0], sleep
    return clock


@pytest.mark.parametrize("timeout_s", [None, 0])
def test_a_job_that_is_polled_runs_when_each_period_begins(hf: Any, timeout_s: float | None) -> None:
    clock, ran = on_a_clock(hf), []
    job = hf.once_per("job", 60, tz="UTC", timeout_s=timeout_s)(lambda: ran.append(clock[0] - NOON))
    while clock[0] < NOON + 200:
        job()
        clock[0] += 1
    assert ran == [0, 60, 120, 180]


def test_a_tick_that_is_early_waits_for_its_period(hf: Any) -> None:
    clock = on_a_clock(hf)
    job = hf.once_per("job", 3600, tz="UTC")(lambda: (clock[0], current_run().period.timestamp()))
    job()
    clock[0] += 3595
    assert job() == (NOON + 3600, NOON + 3600)


def test_an_early_first_call_that_may_not_wait_is_skipped_with_a_warning(hf: Any, caplog: Any) -> None:
    clock = on_a_clock(hf)
    hf.once_per("job", 3600, tz="UTC").call(int)
    restarted = hf.other()
    restarted.session.runtime.wall = lambda: clock[0] + 3595
    for _ in range(2):
        restarted.once_per("job", 3600, tz="UTC", timeout_s=0).call(pytest.fail)
    assert caplog.text.count("5.0 s before its period") == 1


def test_a_client_remembers_the_calls_of_a_bounded_number_of_names(hf: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast.core.once.per_period.REMEMBERED_CALLS", 2)
    clock = on_a_clock(hf)
    job = hf.once_per("job:{name}", 3600, tz="UTC", timeout_s=0)(lambda name: name)
    assert [job(name) for name in "abc"] == ["a", "b", "c"]
    results = []
    for name in "cba":
        clock[0] = NOON + 3595
        results.append(job(name))
    assert results == ["c", "b", None]


def test_with_at_most_once_a_duplicate_of_the_same_tick_does_not_wait_for_the_run() -> None:
    async def scenario(hf: Any) -> None:
        hf.session.runtime.wall = lambda: NOON
        over = asyncio.Event()
        job = hf.once_per("job", DAY_S, at_most_once=True)(over.wait)
        async with hf.lock("job"):  # so that each finds the period open, and the lock taken
            calls = [asyncio.create_task(job()) for _ in range(4)]
            await asyncio.sleep(0.01)
        results = asyncio.as_completed(calls)
        assert [await next(results) for _ in range(3)] == [None] * 3
        over.set()
        assert await next(results) is True

    Api("aio").run(scenario)


@pytest.mark.parametrize("at_most_once", [False, True])
@pytest.mark.parametrize("timeout_s", [None, 0])
def test_a_period_inside_its_own_lock_is_refused(hf: Any, at_most_once: bool, timeout_s: float | None) -> None:
    with hf.lock("job"), pytest.raises(Misuse, match="would wait for itself"):
        hf.once_per("job", DAY_S, at_most_once=at_most_once, timeout_s=timeout_s).call(pytest.fail)


# -- keys that are missing or shared


@pytest.mark.parametrize("recipe", ["once", "once_per"])
@pytest.mark.parametrize("missing", [None, "", b""])
def test_a_missing_part_of_a_key_is_refused_unless_it_is_meant(hf: Any, recipe: str, missing: object) -> None:
    for name in "{user}:{key}", "{user}:{order.key}":
        pay = getattr(hf, recipe)(name, DAY_S, same_arguments=False)(lambda user, key, order: "paid")
        with pytest.raises(Misuse, match="would count as one"):
            pay("ada", missing, SimpleNamespace(key=missing))
        assert pay(name, 0, SimpleNamespace(key=0)) == "paid"
    assert getattr(hf, recipe)("{key!s}.", DAY_S)(lambda key: "paid")(missing) == "paid"


def test_a_missing_part_is_refused_where_two_calls_may_mean_different_work(hf: Any) -> None:
    calls = [
        lambda: hf.once("pay:{key}")(lambda key: "paid")(None),
        lambda: hf.once_per("a:{order.key}", DAY_S)(lambda order: 1)(SimpleNamespace(key=None)),
        lambda: hf.once_per("b:{key}", DAY_S)(lambda key, *rest: 1)(None, 2),
        lambda: hf.once_per("c:{key}", DAY_S)(lambda key, **rest: 1)(None, user="ada"),
    ]
    for call in calls:
        with pytest.raises(Misuse, match="would count as one"):
            call()


def test_a_key_with_the_address_of_an_object_is_refused(hf: Any) -> None:
    with pytest.raises(Misuse, match="memory address"):
        hf.once("pay:{order}")(lambda order: "paid")(object())


@pytest.mark.parametrize("missing", [None, ""])
def test_nothing_has_a_missing_name(hf: Any, missing: object) -> None:
    for make in "lock", "rwlock", "cell", "group", "election", "once":
        with pytest.raises(Misuse, match="key" if make == "once" else "name"):
            getattr(hf, make)(missing)
    for make in "semaphore", "rate_limit", "once_per", "partitions", "barrier", "latch":
        with pytest.raises(Misuse, match="name"):
            getattr(hf, make)(missing, 2)


# -- arguments and results

Price = make_dataclass("Price", ["amount"])


@both_apis
@pytest.mark.parametrize(("same_arguments", "is_note_compared"), [(True, True), (["price"], False)])
def test_a_key_with_other_arguments_is_refused(api: Api, same_arguments: Any, is_note_compared: bool) -> None:
    async def scenario(hf: Any) -> None:
        pay = hf.once("pay:{key}", same_arguments=same_arguments)(api.function(lambda key, price, note="": note))
        assert (
            await go(pay("a", Price(Decimal(5)))) == await go(pay(note="", price=Price(Decimal("5.00")), key="a")) == ""
        )
        with pytest.raises(KeyReused, match="'pay:a' has run with other arguments"):
            await go(pay("a", Price(Decimal(6))))
        with pytest.raises(KeyReused) if is_note_compared else contextlib.nullcontext():
            assert await go(pay("a", Price(Decimal(5)), "again")) == ""

    api.run(scenario)


@pytest.mark.parametrize(("names", "arguments"), [(True, ()), (True, (object(),)), (["amount"], (1,))])
def test_arguments_that_cannot_be_compared_are_refused_before_the_run(hf: Any, names: Any, arguments: Any) -> None:
    work = (lambda price: pytest.fail("ran")) if arguments else (lambda: pytest.fail("ran"))
    with pytest.raises(Misuse, match="cannot be compared"):
        hf.once("a", same_arguments=names).call(work, *arguments)


@pytest.mark.parametrize(
    "options", [{"same_arguments": "amount"}, {"same_arguments": []}, {"serializer": repr}], ids=str
)
def test_a_wrong_option_of_a_key_is_named(hf: Any, options: dict[str, Any]) -> None:
    with pytest.raises(Misuse, match=f"^{next(iter(options))} must"):
        hf.once("a", **options)


@pytest.mark.parametrize(
    ("serializer", "result"), [(pickle, {Decimal(1)}), (SimpleNamespace(dumps=str, loads=Decimal), Decimal("0.10"))]
)
def test_a_serializer_stores_the_result(hf: Any, serializer: Any, result: object) -> None:
    once = hf.once("a", serializer=serializer)
    assert once.call(lambda: result) == once.call(pytest.fail) == result
    with pytest.raises(NoResult, match="needs the serializer"):
        hf.once("a").call(pytest.fail)


def test_a_record_from_before_the_options_still_counts_and_plain_records_stay_plain(hf: Any) -> None:
    hf.once("a").call(lambda: ["#:"])
    assert drive(set_mark(hf.session, "done:a", 1)).payload == b'["#:"]'
    assert hf.once("a", serializer=pickle, same_arguments=True).call(lambda amount: pytest.fail("ran"), 1) == ["#:"]


def test_a_result_that_breaks_the_serializer_still_counts_with_its_arguments(hf: Any) -> None:
    once = hf.once("a", serializer=pickle, same_arguments=True)
    assert callable(once.call(lambda amount: lambda: None, 1))
    for amount, error in (1, "could not be stored"), (2, "other arguments"):
        with pytest.raises((Misuse, NoResult), match=error):
            once.call(lambda amount: lambda: None, amount)


# -- lost leases


def test_a_runner_that_has_lost_its_lease_records_nothing(hf: Any) -> None:
    with pytest.raises(LeaseLost, match="has run, but is not recorded") as raised:
        hf.once("a").call(lambda: hf.lose(current_run().lease) or "stale")
    assert raised.value.result == "stale"
    assert hf.once("a").call(lambda: "rightful") == "rightful"


def test_no_work_begins_if_the_lease_is_lost_while_the_record_is_read(hf: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    begin = KeyRun.begin

    async def begin_too_late(run: KeyRun, lease: Any) -> bool:
        hf.session.registry.lose(lease, "the host was paused")
        return await begin(run, lease)

    monkeypatch.setattr(KeyRun, "begin", begin_too_late)
    with pytest.raises(LeaseLost, match="has not run here"):
        hf.once("a").call(pytest.fail)


def test_a_record_that_arrives_during_a_run_is_what_every_caller_gets(hf: Any) -> None:
    def work() -> str:
        drive(set_mark(hf.session, "done:a", 100, b'"delayed"'))
        return "second"

    assert hf.once("a").call(work) == hf.once("a").call(pytest.fail) == "delayed"


# -- work that would run after its call


def plain() -> Any:
    yield pytest.fail("ran")


async def asynchronous() -> Any:
    yield pytest.fail("ran")


@both_apis
@pytest.mark.parametrize("recipe", ["lock", "once", "once_per"])
@pytest.mark.parametrize(
    "inner", [plain, asynchronous, contextlib.contextmanager(plain), contextlib.asynccontextmanager(asynchronous)]
)
def test_a_generator_behind_another_decorator_is_refused(api: Api, recipe: str, inner: Any) -> None:
    async def scenario(hf: Any) -> None:
        guard = hf.lock("a") if recipe == "lock" else getattr(hf, recipe)("a", DAY_S)
        with pytest.raises(Misuse, match="after its lock is released"):
            await go(guard(functools.wraps(inner)(api.function(lambda: inner())))())  # noqa: PLW0108
        work = api.function(lambda: 1)
        assert await go(guard(work)() if recipe == "lock" else guard.call(work)) == 1

    api.run(scenario)


def test_a_generator_that_may_be_a_mere_result_gets_a_warning(hf: Any, caplog: Any) -> None:
    assert list(hf.once_per("a", DAY_S).call(lambda: (number for number in (1, 2)))) == [1, 2]
    assert not caplog.records
    hf.lock("b")(lambda: iter(plain()))()
    assert "after its lock is released" in caplog.text
    assert [bool(hf.once_per("b", DAY_S).call(lambda: iter(plain()))) for _ in range(2)] == [True, False]
