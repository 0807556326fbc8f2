"""An outage is logged once, and with ``fail_fast_s`` new calls do not wait for it."""

import asyncio
import contextlib
import logging
import math
import pickle
import threading
from datetime import timedelta
from unittest.mock import Mock

import click
import pytest
import trio
from click.testing import CliRunner

import holdfast
import holdfast.aio
from holdfast._commands.cli.engine_options import engine_options
from holdfast._runtime.threads import drive
from holdfast.contract import LostRacesUnwritten
from holdfast.core import cell
from holdfast.core.locks import lease
from holdfast.core.locks.kept_lease import StickyUse
from holdfast.core.locks.options import QUEUE, LockSpec
from holdfast.core.locks.several import Gathering
from holdfast.core.locks.sticky import StickyLeases
from holdfast.core.locks.waiting import Poll
from holdfast.core.once import marks
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.model import Turnstile
from holdfast.store.client.fill_lock import fill_lock
from tests.support.scripted import LOCK, Runtime


class Client(Runtime):
    """A client in virtual time. Its server meets each request with ``fault``."""

    def __init__(self) -> None:
        super().__init__()
        self.session.outages.fail_fast_s = 2.0
        self.fault = self.serve
        self.fault_ends_at = math.inf
        self.enters = 0

    async def call(self, request, timeout_s):
        self.enters += request.op == "enter"
        if self.time < self.fault_ends_at:
            self.fault(request.op, timeout_s)
        return await super().call(request, timeout_s)

    def serve(self, operation, timeout_s):
        pass

    def refuse(self, operation, timeout_s):
        raise Unavailable("connection refused")

    def be_full(self, operation, timeout_s):
        if operation == "enter":
            raise Unavailable("out of memory")

    def hang(self, operation, timeout_s):
        self.time += timeout_s
        raise OutcomeUnknown("no reply")

    def hang_behind_sentinel(self, operation, timeout_s):
        self.hang(operation, 0.51 * timeout_s)

    def be_slow(self, operation, timeout_s):
        if timeout_s < 1.2:
            self.hang(operation, timeout_s)
        self.time += 1.2

    def lose_races(self, operation, timeout_s):
        raise LostRacesUnwritten("others came first")

    def acquire(self, timeout_s=60.0, turnstile=None, strategy=QUEUE, is_job=False):
        spec = LockSpec(turnstile or Turnstile("lock", str(self.enters), 1), ttl_s=600.0)
        claim_state = lease.new_claim_state(self.session, spec)
        drive(lease.acquire(self.session, claim_state, strategy, timeout_s, is_job=is_job))
        return claim_state

    def fail(self, fault, timeout_s=60.0) -> int:
        """Make a call that fails, and return the number of its attempts."""
        self.fault = fault
        before = self.enters
        with pytest.raises(Unavailable):
            self.acquire(timeout_s)
        return self.enters - before

    def cancel_probe(self) -> None:
        with pytest.raises(KeyboardInterrupt):
            drive(self.session.outages.new_call(LOCK.address, Mock(side_effect=KeyboardInterrupt)))
        self.fault = self.serve


@pytest.fixture
def client():
    with contextlib.closing(Client()) as made:
        made.acquire()
        yield made


@pytest.fixture
def lines(caplog):
    caplog.set_level(logging.INFO, "holdfast.outages")
    own = "holdfast.outages", threading.get_ident()
    return lambda: [f"{line.levelname} {line.message}" for line in caplog.records if (line.name, line.thread) == own]


@pytest.mark.parametrize("fault", ["refuse", "be_full", "hang"])
def test_new_calls_stop_retrying_until_one_is_served(client, fault) -> None:
    began = client.time
    assert client.fail(getattr(client, fault)) > 1
    assert 2 <= client.time - began < 6
    rest_s = 1.5 if fault == "hang" else 0.0
    client.time += rest_s
    assert client.fail(client.fault) == 1
    client.time += rest_s
    client.fault = client.serve
    client.acquire()
    assert client.fail(client.refuse) > 1


@pytest.mark.parametrize("timeout_s", [2, 5, None])
@pytest.mark.parametrize("fault", ["hang", "hang_behind_sentinel"])
def test_a_lone_thread_keeps_most_of_its_time_for_other_work(client, fault, timeout_s) -> None:
    for _ in range(3):
        client.fail(getattr(client, fault), timeout_s)
    began = client.time
    for _ in range(300):
        client.fail(client.fault, timeout_s)
        client.time += 0.1
    assert client.time - began < 2 * 30


def test_sets_of_locks_open_the_breaker_and_close_it(client) -> None:
    def acquire_set():
        specs = [LockSpec(Turnstile("lock", name, 1), ttl_s=600.0) for name in "ab"]
        gathering = Gathering(client.session, specs, Mock())
        drive(gathering.run(5, in_block=False))
        return gathering.leases

    client.fault = client.hang
    for _ in range(3):
        with pytest.raises(Unavailable) as failure:
            acquire_set()
    assert "was not sent" in str(failure.value)
    client.time += 1.5
    client.fault = client.serve
    assert len(acquire_set()) == 2


@pytest.mark.parametrize(("server", "within_s"), [("serve", 2), ("be_slow", 6)])
def test_calls_are_served_again_after_a_hang(client, server, within_s) -> None:
    client.fail(client.hang)
    client.fault = getattr(client, server)
    until = client.time + within_s
    while client.time < until:
        with contextlib.suppress(Unavailable):
            client.acquire()
            return
    pytest.fail("no call was served")


@pytest.mark.parametrize("library", [asyncio, trio])
@pytest.mark.parametrize("is_probe", [False, True])
def test_a_refusal_lets_other_tasks_run(library, is_probe) -> None:
    ran = []

    async def main():
        async with holdfast.aio.connect("memory://", fail_fast_s=0.001) as hf:
            outages = hf.session.outages
            for _ in range(2):
                await library.sleep(0.02)
                outages.note_failure("enter", "", Unavailable("down"), hf.session.runtime.now(), counts=True)
            with pytest.raises(KeyError):
                await outages.new_call("", Mock(side_effect=KeyError))
            if is_probe:
                outages.by_shard.clear()
            if library is trio:
                trio.lowlevel.current_trio_token().run_sync_soon(ran.append, "other")
            else:
                asyncio.get_running_loop().call_soon(ran.append, "other")
            for _ in range(3):
                with pytest.raises(Unavailable):
                    await outages.new_call("", Mock(side_effect=Unavailable("down")))
            assert ran

    library.run(main if library is trio else main())


def begin_pause(client) -> None:
    continuity = client.session.continuity
    continuity._now = client.now
    continuity.lost("it was restarted", name="restart")


@pytest.mark.parametrize("strategy", [QUEUE, Poll()])
@pytest.mark.parametrize(("fail_fast_s", "waits_s"), [(2.0, [2, 0]), (math.inf, [5, 5])])
def test_a_caller_that_cannot_outlast_a_pause_gets_its_timeout_early(client, strategy, fail_fast_s, waits_s) -> None:
    client.session.outages.fail_fast_s = fail_fast_s
    client.fault = lambda *_: begin_pause(client)  # only the first caller's request shows the loss
    for wait_s in waits_s:
        began = client.time
        with pytest.raises(holdfast.AcquireTimeout, match="is held back"):
            client.acquire(5, strategy=strategy)
        assert client.time - began == pytest.approx(wait_s, abs=0.05)
    assert not client.session.fail_fast_waiters


@pytest.mark.parametrize(("timeout_s", "is_job"), [(20, False), (None, False), (5, True)])
def test_jobs_and_patient_callers_outlast_a_pause(client, timeout_s, is_job) -> None:
    begin_pause(client)
    client.renewer_at(15.1)
    assert client.acquire(timeout_s, is_job=is_job).admitted


def test_a_fill_of_the_store_does_not_flood_the_engine_in_a_pause(monkeypatch) -> None:
    with holdfast.connect("memory://", fail_fast_s=0.001) as hf:
        hf.session.continuity.lost("it was restarted", name="restart")
        monkeypatch.setattr(lease, "acquire", acquire := Mock(wraps=lease.acquire))
        try:
            with fill_lock(hf, "store", "key", 0.5):
                assert 1 <= acquire.call_count <= 2
        finally:
            hf.session.continuity.refute("restart")


def test_a_job_behind_a_holder_keeps_its_timeout_in_a_pause(client) -> None:
    client.acquire(turnstile=LOCK)
    begin_pause(client)
    began = client.time
    with pytest.raises(holdfast.AcquireTimeout):
        client.acquire(5, LOCK, is_job=True)
    assert client.time - began == pytest.approx(5)


def test_a_waiter_keeps_its_timeout_if_the_pause_is_refuted(client) -> None:
    held = client.acquire(turnstile=LOCK)
    begin_pause(client)
    client.at(1, lambda: client.session.continuity.refute("restart"))
    client.at(4, lambda: drive(client.session.release(held)))
    assert client.acquire(5, LOCK).admitted


@pytest.mark.parametrize(("flags", "expected"), [([], "2.0"), (["--patience", "60"], "inf")])
def test_the_flag_patience_outranks_the_variable(flags, expected, tmp_path) -> None:
    @click.command()
    @engine_options
    def show(client):
        click.echo(client.session.outages.fail_fast_s)

    variables = {"HOLDFAST_FAIL_FAST_S": "2", "HOLDFAST_PATIENCE": "9"}
    result = CliRunner().invoke(show, ["--engine", f"sqlite:///{tmp_path}/locks", *flags], env=variables)
    assert result.stdout.splitlines()[-1] == expected


def test_an_unanswered_probe_keeps_others_back_for_less_than_a_second(client) -> None:
    client.fail(client.refuse)
    client.cancel_probe()
    client.time += 0.5
    with pytest.raises(Unavailable, match=r"was not sent \(fail_fast_s\): connection refused"):
        client.acquire()
    client.time += 0.4
    client.acquire()


def test_probes_that_prove_nothing_do_not_keep_the_breaker_open(client) -> None:
    client.fail(client.refuse)
    client.cancel_probe()
    for _ in range(13):
        client.time += 0.9
        client.cancel_probe()
    client.acquire()


def test_a_full_server_serves_reads_and_they_do_not_end_its_outage(client) -> None:
    client.fail(client.be_full)
    drive(marks.query_mark(client.session, "key"))
    assert client.fail(client.be_full) == 1
    client.cancel_probe()
    drive(marks.query_mark(client.session, "key"))


def test_reads_do_not_end_the_rest_of_a_server_whose_writes_hang(client) -> None:
    client.fail(lambda operation, timeout_s: operation == "enter" and client.hang(operation, timeout_s))
    client.time += 1.5
    for attempts in (1, 0):
        drive(marks.query_mark(client.session, "key"))
        assert client.fail(client.fault) == attempts


def test_failures_before_an_idle_time_do_not_count(client) -> None:
    client.fail(client.refuse)
    client.time += 10
    client.fault_ends_at = client.time + 1
    client.acquire()


@pytest.mark.parametrize("fault", ["hang", "hang_behind_sentinel", "lose_races"])
def test_short_timeouts_and_lost_races_are_no_outage(client, lines, fault) -> None:
    for _ in range(10):
        assert client.fail(getattr(client, fault), timeout_s=0.6) > 1
    assert lines() == []


@pytest.mark.parametrize("work", ["renew", "open", "mark"])
def test_work_that_has_begun_is_still_retried(client, work) -> None:
    held = client.acquire(turnstile=LOCK)
    client.fail(client.refuse)
    client.fault_ends_at = client.time + 3
    steps = {
        "renew": lambda: client.session.renew_one(held),
        "open": lambda: cell.open_cell(client.session, "c", held),
        "mark": lambda: marks.set_mark(client.session, "key", 60.0),
    }
    drive(steps[work]())
    assert client.time >= client.fault_ends_at


def test_a_waiter_in_the_queue_outlasts_an_open_breaker(client) -> None:
    held = client.acquire(turnstile=LOCK)

    def fail_once_queued(operation, timeout_s):
        if operation == "renew":
            client.fault = client.serve
            drive(client.session.release(held))
            client.fault = client.refuse
            client.refuse(operation, timeout_s)

    client.fault = fail_once_queued
    client.fault_ends_at = client.time + 4
    client.acquire(turnstile=LOCK)
    assert client.time >= client.fault_ends_at


@pytest.mark.parametrize("is_held", [False, True])
def test_callers_of_a_sticky_lock_queue_behind_its_holder_but_not_behind_a_probe(client, is_held) -> None:
    sticky = StickyLeases(client.session)
    spec = LockSpec(LOCK, ttl_s=600.0)
    if is_held:
        drive(sticky.acquire(StickyUse(), spec, 5))
    client.fail(client.be_full)
    (outage,) = client.session.outages.by_shard.values()
    outage.next_probe_at = client.time + 1  # another caller is the probe
    with pytest.raises(holdfast.HoldfastError, match="not free in time" if is_held else "fail_fast_s"):
        drive(sticky.acquire(StickyUse(), spec, 5))


@pytest.mark.parametrize("fail_fast_s", [2.0, math.inf])
@pytest.mark.parametrize(("fault", "cause"), [("refuse", "refused"), ("be_full", "memory"), ("hang", "no reply")])
def test_an_outage_logs_one_warning_and_its_end(client, lines, fail_fast_s, fault, cause) -> None:
    client.session.outages.fail_fast_s = fail_fast_s
    for _ in range(3):
        client.fail(getattr(client, fault), timeout_s=5)
        client.time += 10
    client.fault = client.serve
    client.acquire()
    client.acquire()
    warning, end = lines()
    assert warning.startswith("WARNING")
    assert warning.endswith(cause)
    assert end.startswith("INFO")


def test_a_blip_logs_nothing(client, lines) -> None:
    client.fault = client.refuse
    client.fault_ends_at = client.time + 1.5
    client.acquire()
    assert lines() == []


@pytest.mark.live
def test_each_shard_of_a_cluster_has_its_own_breaker(cluster_url) -> None:
    with holdfast.connect(cluster_url, fail_fast_s=2) as hf:
        hf.ping()
        outages = hf.session.outages
        for number in range(40):
            outages.note_failure("enter", f"lock:{number}", Unavailable("down"), hf.session.runtime.now(), counts=True)
        assert len(outages.by_shard) == 3
        with hf.lock("0"):
            assert len(outages.by_shard) == 2


@pytest.mark.parametrize(("given", "expected"), [(None, 3), (timedelta(seconds=2), 2), (math.inf, math.inf)])
def test_the_argument_outranks_the_variable_and_is_pickled(given, expected, monkeypatch, tmp_path) -> None:
    monkeypatch.setenv("HOLDFAST_FAIL_FAST_S", "3")
    url = f"sqlite:///{tmp_path}/locks"
    with holdfast.connect(url, fail_fast_s=given) as hf, pickle.loads(pickle.dumps(hf)) as copy:
        assert copy.session.outages.fail_fast_s == expected


@pytest.mark.parametrize("wrong", [0, -1, math.nan, True, "2", None])
def test_a_wrong_value_is_refused(wrong, monkeypatch) -> None:
    monkeypatch.setenv("HOLDFAST_FAIL_FAST_S", "soon")
    with pytest.raises(holdfast.Misuse, match="fail_fast_s"):
        holdfast.connect("memory://", fail_fast_s=wrong)
