"""`Election.run` and `Election.running`, in threads, on asyncio and on trio."""

import asyncio
import contextlib
import functools
import logging
import os
import signal
import subprocess
import sys
import threading
import time

import anyio
import pytest

import holdfast
from holdfast import LeaseLost, Misuse, StaleToken, Unavailable, aio, testing
from holdfast._runtime.threads import drive
from holdfast._util.pauses import GrowingPause
from holdfast.core import leader_job, supervision
from holdfast.lab.servers import eventually
from tests.support.apis import go, held

pytestmark = pytest.mark.live


class Scene:
    """A client of one API, and a blocking ``rival``. A scenario and its jobs are written once, as coroutines."""

    def __init__(self, host, url, **options):
        self.host = host
        self.blocks = host == "threads"
        self.hf = (holdfast if self.blocks else aio).connect(url, **options)
        self.election = self.hf.election("e")
        self.rival = holdfast.connect(url)
        self.seen = self.rival.election("e")

    def play(self, scenario):
        async def whole():
            async with held(self.hf):
                await scenario()

        with self.rival:
            drive(whole()) if self.blocks else anyio.run(whole, backend=self.host)

    def job(self, body):
        return (lambda leadership: drive(body(leadership))) if self.blocks else body

    async def run(self, body):
        return await go(self.election.run(self.job(body)))

    def running(self, body):
        return held(self.election.running(self.job(body)))

    async def sleep(self, seconds=0.01):
        time.sleep(seconds) if self.blocks else await anyio.sleep(seconds)  # noqa: ASYNC251

    async def until(self, condition):
        give_up_at = time.monotonic() + 60
        while not condition():
            assert time.monotonic() < give_up_at
            await self.sleep()

    async def work(self, leadership):
        """Work as a usual job does: a thread until `is_leader` falls, and a task until it is cancelled."""
        await (self.until(lambda: not leadership.is_leader) if self.blocks else anyio.sleep_forever())

    def lose(self, leadership):
        leadership._session.registry.revoke(leadership._claim_state, "the test has taken it")


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(leader_job, "PAUSE", GrowingPause(0.02, 1.0))


@pytest.fixture(params=["threads", "asyncio", "trio"])
def scene(request, sqlite_url):
    return Scene(request.param, sqlite_url)


on_loops = pytest.mark.parametrize("scene", ["asyncio", "trio"], indirect=True)
in_threads = pytest.mark.parametrize("scene", ["threads"], indirect=True)
on_asyncio = pytest.mark.parametrize("scene", ["asyncio"], indirect=True)


def failures(caplog):
    return [record.exc_info[1] for record in caplog.records if record.levelno == logging.ERROR]


def test_run_returns_the_result_or_raises_the_error_and_resigns(scene):
    async def succeed(leadership):
        assert scene.seen.leader().token == leadership.token
        return 7

    async def fail(leadership):
        raise KeyError("mine")

    @scene.play
    async def _():
        assert await scene.run(succeed) == 7
        with pytest.raises(KeyError, match="mine"):
            await scene.run(fail)
        assert scene.seen.campaign(timeout_s=0).predecessor.resigned


@pytest.mark.parametrize("reaction", ["usual", "swallows", "raises"])
def test_a_job_runs_again_after_each_loss(scene, reaction):
    tokens = []

    async def job(leadership):
        tokens.append(leadership.token)
        if len(tokens) == 3:
            return "done"
        scene.lose(leadership)
        if reaction == "raises":
            leadership.ensure_held()
        with contextlib.suppress(BaseException if reaction == "swallows" else ()):
            await scene.work(leadership)
        return "interrupted"

    @scene.play
    async def _():
        assert await scene.run(job) == "done"
        assert tokens == sorted(set(tokens))


def test_an_own_error_is_raised_even_after_a_loss(scene):
    async def job(leadership):
        scene.lose(leadership)
        raise KeyError

    @scene.play
    async def _():
        with pytest.raises(KeyError):
            await scene.run(job)


@pytest.mark.parametrize("kind", [LeaseLost, StaleToken, holdfast.AcquireTimeout])
def test_a_refusal_is_the_jobs_own_error_while_it_leads(scene, kind):
    async def job(leadership):
        raise kind("another lock")

    @scene.play
    async def _():
        with pytest.raises(kind, match="another lock"):
            await scene.run(job)


@pytest.mark.parametrize("host", ["threads", "asyncio", "trio"])
@pytest.mark.parametrize("engine", ["redis", pytest.param("zookeeper", marks=pytest.mark.slow)])
def test_a_refusal_that_comes_before_the_news_of_the_loss_restarts_the_campaign(request, host, engine):
    scene = Scene(host, request.getfixturevalue(f"{engine}_url"))
    tokens = []

    async def job(leadership):
        tokens.append(leadership.token)
        progress = await go(scene.hf.cell("progress").open(leadership))
        if len(tokens) == 1:
            # The claim is removed behind its client's back, as by an eviction.
            claim_state, session = leadership._claim_state, scene.rival.session
            drive(session.call(session.engine.leave(claim_state.turnstile, claim_state.claim.id, False)))
            with scene.seen.campaign() as successor:
                scene.rival.cell("progress").open(successor)
        await go(progress.put(b"1"))

    @scene.play
    async def _():
        await scene.run(job)
        assert len(tokens) == 2


@pytest.mark.parametrize("kind", [Unavailable, holdfast.OutcomeUnknown])
def test_a_job_that_meets_an_outage_runs_again(scene, kind, caplog):
    errors = [kind("no reply")]

    async def job(leadership):
        if errors:
            raise errors.pop()
        return "done"

    @scene.play
    async def _():
        assert await scene.run(job) == "done"
        assert "will campaign again: no reply" in caplog.text


def test_a_group_of_errors_restarts_the_campaign_only_if_the_loss_explains_all(scene):
    groups = [[StaleToken(), KeyError()], [StaleToken(), ExceptionGroup("inner", [LeaseLost(), Unavailable()])]]

    async def job(leadership):
        scene.lose(leadership)
        raise ExceptionGroup("tasks", groups.pop())

    @scene.play
    async def _():
        with pytest.raises(ExceptionGroup) as raised:
            await scene.run(job)
        assert [type(error) for error in raised.value.exceptions] == [KeyError]


@on_loops
def test_a_loss_cancels_the_tasks_of_a_job(scene):
    runs = []

    async def job(leadership):
        runs.append(leadership)
        if len(runs) == 1:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(anyio.sleep_forever)
                scene.lose(leadership)

    scene.play(lambda: scene.run(job))
    assert len(runs) == 2


@on_asyncio
def test_a_loss_is_no_cancellation_of_the_caller_after_a_task_group_has_failed(scene):
    """Before Python 3.13, such a group leaves its task marked as cancelled."""
    runs = []

    async def fail():
        raise KeyError

    async def job(leadership):
        runs.append(leadership)
        if len(runs) == 1:
            with contextlib.suppress(ExceptionGroup):
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(fail())
            scene.lose(leadership)
            await anyio.sleep_forever()

    scene.play(lambda: scene.run(job))
    assert len(runs) == 2


def test_the_lease_is_renewed_until_a_stopping_job_has_ended(scene, monkeypatch, caplog):
    monkeypatch.setattr(supervision, "SLOW_STOP_S", 0.05)
    monkeypatch.setattr("holdfast.core.claim_state.LEADERS_SHARE", 1 / 120)  # a lease outlasts a stall, yet renews soon
    steps = []

    async def job(leadership):
        progress = await go(scene.hf.cell("progress").open(leadership))
        steps.append("began")
        try:
            await scene.work(leadership)
        finally:
            with contextlib.nullcontext() if scene.blocks else anyio.CancelScope(shield=True):
                deadline = leadership._claim_state.validity.deadline
                await scene.until(lambda: leadership._claim_state.validity.deadline > deadline)
                await scene.until(lambda: "still waiting for the job" in caplog.text)
                await go(progress.put(b"last"))
                steps.append((leadership.is_leader, leadership.is_held, scene.seen.leader().token == leadership.token))

    @scene.play
    async def _():
        scene.election = scene.hf.election("e", ttl_s=60)
        async with scene.running(job):
            await scene.until(lambda: steps)
        assert steps == ["began", (False, True, True)]
        assert scene.seen.campaign(timeout_s=0).predecessor.resigned
        assert not failures(caplog)


@in_threads
@pytest.mark.parametrize("way", ["wait_lost", "ensure_held", "on_lost", "late on_lost"])
def test_a_thread_learns_of_the_blocks_end_in_each_way_that_shows_a_loss(scene, way, caplog):
    began, told = threading.Event(), threading.Event()

    def job(leadership):
        if way == "on_lost":
            leadership.on_lost(told.set)
        began.set()
        if way == "wait_lost" and leadership.wait_lost():
            told.set()
        if way == "ensure_held":
            with pytest.raises(LeaseLost, match="its block has ended"):
                eventually(leadership.ensure_held)
            told.set()
        if way == "late on_lost":
            eventually(lambda: not leadership.is_leader)
            leadership.on_lost(told.set)
        told.wait(30)

    with scene.hf, scene.rival, scene.election.running(job):
        assert began.wait(30)
    assert told.is_set()
    assert not failures(caplog)


def test_a_standby_leaves_the_queue_at_the_blocks_end(scene, caplog):
    runs = []

    async def job(leadership):
        runs.append(leadership)

    @scene.play
    async def _():
        with scene.seen.campaign():
            async with scene.running(job):
                await scene.until(scene.seen.candidates)
            await scene.until(lambda: not scene.seen.candidates() and not leader_job._elected_terms)
        assert not runs
        assert not caplog.records


def test_a_block_that_ends_at_any_moment_leaves_no_job_and_no_claim(scene, caplog):
    working = set()

    async def job(leadership):
        working.add(leadership)
        try:
            await scene.work(leadership)
        finally:
            working.remove(leadership)

    @scene.play
    async def _():
        for step in range(25):
            async with scene.running(job):
                if step:
                    await scene.sleep(step * 0.0003)
            assert not working
            await scene.until(lambda: not (leader_job._elected_terms or scene.seen.leader() or scene.seen.candidates()))
        assert not failures(caplog)


@pytest.mark.parametrize("error", [KeyError(), StaleToken(), SystemExit(1), asyncio.CancelledError()], ids=repr)
def test_a_failing_job_in_the_background_is_logged_and_restarted_until_it_returns(scene, error, caplog, monkeypatch):
    steps = []
    monkeypatch.setattr(leader_job, "PAUSE", type("Noted", (), {"jittered_s": lambda step, _: steps.append(step) or 0}))
    runs = []

    async def job(leadership):
        runs.append(leadership)
        if len(runs) <= 3:
            raise error

    @scene.play
    async def _():
        async with scene.running(job):
            await scene.until(lambda: len(runs) == 4 and not leader_job._elected_terms)
            await scene.sleep(0.05)
        assert [leadership.state for leadership in runs] == ["RELEASED"] * 4
        assert failures(caplog) == [error] * 3
        assert steps == [0, 1, 2]


def test_no_job_of_a_client_begins_while_one_that_has_lost_still_runs(scene):
    steps = []

    async def stubborn(leadership):
        if steps:
            return  # it was elected again before its block could end
        steps.append("first began")
        await scene.until(lambda: "second entered" in steps)
        with contextlib.nullcontext() if scene.blocks else anyio.CancelScope(shield=True):
            scene.lose(leadership)
            with contextlib.suppress(asyncio.CancelledError):
                await scene.sleep(0.1)
            await scene.sleep(0.4)
        steps.append("first ended")

    async def second(leadership):
        steps.append("second began")

    @scene.play
    async def _():
        async with contextlib.AsyncExitStack() as first:
            await first.enter_async_context(scene.running(stubborn))
            await scene.until(lambda: steps)
            async with held(scene.hf.election("e").running(scene.job(second))):
                steps.append("second entered")
                await scene.until(lambda: not scene.seen.leader() or len(steps) > 2)
                await first.aclose()
                await scene.until(lambda: "second began" in steps)
        assert steps == ["first began", "second entered", "first ended", "second began"]


@contextlib.contextmanager
def stubborn_job(election):
    """Run a job that has lost its leadership, and goes on until the block ends."""
    has_lost, may_end = threading.Event(), threading.Event()

    def job(leadership):
        if not has_lost.is_set():
            leadership._session.registry.revoke(leadership._claim_state, "the test has taken it")
            has_lost.set()
            may_end.wait(60)

    with election.running(job):
        try:
            assert has_lost.wait(30)
            yield
        finally:
            may_end.set()


def test_a_job_gives_way_while_that_of_another_client_in_the_process_still_runs(scene, caplog):
    runs = []

    async def job(leadership):
        runs.append(leadership)

    @scene.play
    async def _():
        async with contextlib.AsyncExitStack() as second:
            with stubborn_job(scene.seen):
                await second.enter_async_context(scene.running(job))
                await scene.until(lambda: runs or "its last job still runs" in caplog.text)
                assert not runs
                scene.seen.campaign(timeout_s=0).resign()
            await scene.until(lambda: runs)


def test_the_jobs_of_one_client_on_two_event_loops_do_not_overlap(sqlite_url, caplog):
    election = (hf := aio.connect(sqlite_url)).election("e")
    steps = []

    async def stubborn(leadership):
        leadership._session.registry.revoke(leadership._claim_state, "the test has taken it")
        steps.append("first began")
        while "its last job still runs" not in caplog.text and "second began" not in steps:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(0.01)
        steps.append("first ended")
        raise KeyError

    async def second(leadership):
        steps.append("second began")

    def run_first():
        with contextlib.suppress(KeyError):
            asyncio.run(election.run(stubborn))

    first = threading.Thread(target=run_first, daemon=True)
    first.start()
    eventually(lambda: steps)
    asyncio.run(election.run(second))
    first.join()
    asyncio.run(hf.aclose())
    assert steps == ["first began", "first ended", "second began"]


def test_a_job_that_was_left_on_a_closed_event_loop_holds_up_no_other(sqlite_url):
    program = f"""
import asyncio, holdfast
from holdfast import aio

hf = aio.connect({sqlite_url!r})
loop = asyncio.new_event_loop()

async def job(leadership):
    loop.stop()
    await asyncio.Event().wait()

task = loop.create_task(hf.election("e", ttl_s=1).run(job))
loop.run_forever()
loop.close()
print(holdfast.connect({sqlite_url!r}).election("e").run(lambda leadership: "ran"))
"""
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, timeout=60, check=True).stdout.strip()


def test_a_job_holds_up_none_in_another_namespace(sqlite_url):
    with holdfast.connect(sqlite_url) as hf, holdfast.connect(sqlite_url, namespace="other") as other:
        runs = []
        with stubborn_job(hf.election("e")), other.election("e").running(runs.append):
            eventually(lambda: runs)


def test_a_job_holds_up_none_of_a_client_that_stands_for_another_process():
    runs = []
    # The second job is stopped last. That may move the simulated clock, which waits for the stubborn job's thread.
    with testing.client() as hf, contextlib.ExitStack() as second, stubborn_job(hf.election("e")):
        second.enter_context(hf.other().election("e").running(runs.append))
        eventually(lambda: runs)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_job_holds_up_none_in_a_forked_child(sqlite_url):
    with holdfast.connect(sqlite_url) as hf, stubborn_job(hf.election("e")):
        if (child := os.fork()) == 0:
            try:
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                signal.alarm(60)
                os._exit(hf.election("e").run(lambda leadership: 0))
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0


@in_threads
def test_run_raises_misuse_when_its_client_is_closed_while_an_earlier_job_still_runs(scene):
    with scene.rival, stubborn_job(scene.election):
        threading.Timer(0.3, scene.hf.close).start()
        with pytest.raises(Misuse, match="closed"):
            scene.election.run(print)


@on_loops
@pytest.mark.parametrize("verb", ["run", "running"])
def test_an_outer_cancellation_waits_for_the_job_which_cannot_swallow_it(scene, verb):
    steps = []

    @scene.play
    async def _():
        async def job(leadership):
            scope.cancel()
            with contextlib.suppress(BaseException):
                await anyio.sleep_forever()
            with anyio.CancelScope(shield=True):
                await anyio.sleep(0.05)
            steps.append(leadership.is_held)

        with anyio.CancelScope() as scope:
            if verb == "run":
                await scene.run(job)
            async with scene.running(job):
                await anyio.sleep_forever()
        assert scope.cancelled_caught
        assert steps == [True]
        assert scene.seen.leader() is None


@on_asyncio
def test_a_second_cancellation_ends_the_wait_but_not_the_lease_of_a_running_job(scene):
    @scene.play
    async def _():
        may_end = asyncio.Event()

        async def job(leadership):
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await anyio.sleep_forever()
            task.cancel()
            await may_end.wait()

        task = asyncio.create_task(scene.run(job))
        await asyncio.wait([task])
        assert task.cancelled()
        assert scene.seen.leader() is not None
        may_end.set()
        await scene.until(lambda: scene.seen.leader() is None)


@in_threads
def test_ctrl_c_ends_run_and_resigns(scene):
    with scene.hf, scene.rival:
        with pytest.raises(KeyboardInterrupt):
            scene.election.run(lambda leadership: signal.raise_signal(signal.SIGINT))
        assert scene.seen.campaign(timeout_s=0).predecessor.resigned


@pytest.mark.parametrize("is_standby", [False, True])
def test_a_closed_client_ends_the_background_job_quietly(scene, is_standby, caplog):
    @scene.play
    async def _():
        if is_standby:
            scene.seen.campaign()
        async with scene.running(scene.work):
            await scene.until(scene.seen.candidates if is_standby else scene.seen.history)
            await go(scene.hf.close() if scene.blocks else scene.hf.aclose())
            await scene.until(lambda: not leader_job._elected_terms)
        assert not failures(caplog)


def test_run_raises_misuse_when_its_client_is_closed(scene):
    async def job(leadership):
        if scene.blocks:
            threading.Thread(target=scene.hf.close).start()
        else:
            await scene.hf.aclose()
        await scene.until(lambda: not leadership.is_leader)
        leadership.ensure_held()

    @scene.play
    async def _():
        with pytest.raises(Misuse, match="closed"):
            await scene.run(job)


def test_run_raises_misuse_when_its_client_is_closed_before_the_campaign_begins():
    async def main():
        async def job(leadership):
            await anyio.sleep_forever()

        hf = aio.connect("memory://")
        task = asyncio.create_task(hf.election("closed at once").run(job))
        await asyncio.sleep(0)
        await hf.aclose()
        with pytest.raises(Misuse, match="closed"):
            await task

    asyncio.run(main())


@pytest.mark.parametrize("host", ["threads", "asyncio", "trio"])
def test_a_job_begins_when_an_engine_that_was_down_at_the_start_is_up(host, redis_server, caplog):
    redis_server.kill()
    scene = Scene(host, redis_server.url)
    scene.hf = (holdfast if scene.blocks else aio).connect(redis_server.url, patience_s=0.2)
    scene.election = scene.hf.election("e", ttl_s=1)
    runs = []

    async def job(leadership):
        runs.append(leadership)

    @scene.play
    async def _():
        async with scene.running(job):
            await scene.until(lambda: "will campaign again" in caplog.text)
            redis_server.start()
            await scene.until(lambda: runs)
        assert not failures(caplog)


def test_a_campaign_that_fails_in_the_background_is_logged_and_tried_again(redis_server, caplog):
    runs = []
    redis_server.command("ACL", "SETUSER", "shop", "on", ">other", "~*", "&*", "+@all")
    url = redis_server.url.replace("://", "://shop:secret@")
    with holdfast.connect(url) as hf, hf.election("e", ttl_s=1).running(runs.append):
        eventually(lambda: failures(caplog))
        redis_server.command("ACL", "SETUSER", "shop", ">secret")
        eventually(lambda: runs)
    assert isinstance(failures(caplog)[0], Misuse)


def test_a_refusal_in_an_outage_is_judged_when_the_engine_is_back_or_the_lease_is_over():
    async def main(outage_s):
        errors = [StaleToken()]

        async def job(leadership):
            if errors:
                outage.enter_context(hf.engine.unavailable())
                raise errors.pop()
            return "again"

        async with testing.aio_client() as hf:
            with contextlib.ExitStack() as outage:
                task = asyncio.create_task(hf.election("e", ttl_s=30).run(job))
                await hf.clock.advance(outage_s)
                assert not task.done()
            await hf.clock.advance(40)
            return await task

    assert asyncio.run(main(60)) == "again"
    with pytest.raises(StaleToken):
        asyncio.run(main(10))


def test_a_job_steps_aside_for_a_named_successor_and_stays_a_candidate(redis_url):
    order = []

    def job(name, leadership):
        order.append(name)
        asked = threading.Event()
        leadership.on_hand_over(lambda request: asked.set())
        leadership.on_lost(asked.set)
        asked.wait()

    with contextlib.ExitStack() as stack:
        for number, name in enumerate("abc"):
            election = stack.enter_context(holdfast.connect(redis_url, owner=name)).election("e")
            stack.enter_context(election.running(functools.partial(job, name)))
            eventually(lambda: order and len(election.candidates()) == number)  # noqa: B023
        assert election.hand_over("c", timeout_s=30).owner == "c"
        eventually(lambda: order == ["a", "c"] and [standby.owner for standby in election.candidates()] == ["b"])


@in_threads
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_leaves_the_job_to_its_parent(scene):
    runs = []
    with scene.hf, scene.rival, contextlib.ExitStack() as block:
        block.enter_context(
            scene.election.running(lambda leadership: (runs.append(leadership), leadership.wait_lost()))
        )
        eventually(lambda: runs)
        if (child := os.fork()) == 0:
            try:
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                signal.alarm(60)  # a child that waits for its parent's job must not outlive the tests
                block.close()
                os._exit(runs[0].is_leader)
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0
        assert runs[0].is_leader
        assert scene.seen.leader().token == runs[0].token


def test_a_job_of_the_other_api_is_refused_before_any_campaign(scene):
    async def async_job(leadership): ...
    def plain_job(leadership): ...
    def generator(leadership):
        yield

    wrong = async_job if scene.blocks else plain_job

    @scene.play
    async def _():
        for job in (wrong, functools.partial(wrong), generator, None):
            with pytest.raises(Misuse, match="job"):
                await go(scene.election.run(job))
            with pytest.raises(Misuse, match="job"):
                scene.election.running(job)
        assert not scene.seen.history()
        if scene.blocks:
            with pytest.raises(Misuse, match="returned a coroutine"):
                scene.election.run(lambda leadership: async_job(leadership))  # noqa: PLW0108


@on_loops
def test_a_lambda_around_an_async_function_is_a_job(scene):
    results = []

    async def work(leadership, result):
        results.append(result)
        if len(results) == 1:
            scene.lose(leadership)
            await anyio.sleep_forever()
        return result

    @scene.play
    async def _():
        assert await scene.run(lambda leadership: work(leadership, 7)) == 7
        async with scene.running(lambda leadership: work(leadership, 8)):
            await scene.until(lambda: results == [7, 7, 8])
        with pytest.raises(Misuse, match="nothing to await"):
            await scene.run(lambda leadership: None)
        assert scene.seen.leader() is None


def test_a_job_runs_again_on_the_blocking_client_for_tests():
    runs = []

    def job(leadership):
        runs.append(leadership)
        leadership.wait_lost()

    with testing.client() as hf:
        with hf.election("e").running(job):
            eventually(lambda: runs)
            hf.lose("election:e")
            eventually(lambda: hf.clock.advance(1) or len(runs) == 2)
        assert [leadership.state for leadership in runs] == ["LOST", "RELEASED"]


def test_a_job_runs_again_on_the_asyncio_client_for_tests():
    runs = []

    async def job(leadership):
        runs.append(leadership)
        await anyio.sleep_forever()

    async def main():
        async with testing.aio_client() as hf:
            async with hf.election("e").running(job):
                await hf.clock.advance(1)
                with hf.engine.unavailable():
                    await hf.clock.advance(600)
                await hf.clock.advance(10)
            assert [leadership.state for leadership in runs] == ["LOST", "RELEASED"]

    asyncio.run(main())
