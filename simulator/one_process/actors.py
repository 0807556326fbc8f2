"""Executes the steps of a program on holdfast's public API, in a thread or in a task."""

import asyncio
import contextlib
import inspect
import math
import threading
import time
import traceback
from collections.abc import Callable, Coroutine, Iterator
from typing import Any, cast

import holdfast

from .event_loop import Task
from .holders import Wrapper, async_stream, stream
from .interruptions import INTERRUPTIONS, Interrupter
from .items import Items
from .ledger import SURE_S, Hold, Ledger
from .plan import SHORT_S, TIMEOUT_S, TTL_S, Check, LockUse, Plan, Step
from .scheduler import LIBRARY, Scheduler


def drive(coroutine: Coroutine[Any, Any, None]) -> None:
    """Run steps in a thread, where nothing that they await suspends."""
    with contextlib.suppress(StopIteration):
        coroutine.send(None)


async def result_of(value: Any) -> Any:
    """Return the result of a call of either API."""
    return await value if inspect.isawaitable(value) else value


def close(generator: Any) -> Any:
    """Close a generator of either kind. Pass the result to `result_of`."""
    return generator.aclose() if inspect.isasyncgen(generator) else generator.close()


def options_of(use: LockUse) -> dict[str, object]:
    return {"timeout_s": TIMEOUT_S, "ttl_s": TTL_S, **dict(use.options)}


def new_lock(client: Any, use: LockUse) -> Any:
    options = options_of(use)
    if use.kind == "lock":
        return client.lock(use.name, **options)
    if use.kind == "semaphore":
        return client.semaphore(use.name, 2, **options)
    return getattr(client.rwlock(use.name, **options), use.kind)()


def describe(error: BaseException) -> str:
    """Return an unexpected error with its last line in holdfast. One without such a line is the finder's own."""
    frames = [one for one in traceback.extract_tb(error.__traceback__) if one.filename.startswith(LIBRARY)]
    if not frames:
        return "".join(traceback.format_exception(error))
    return f"{error!r} at {frames[-1].filename.removeprefix(LIBRARY)}:{frames[-1].lineno} in {frames[-1].name}"


class Stage:
    """What the actors of a run share."""

    def __init__(self, plan: Plan, scheduler: Scheduler, ledger: Ledger, clients: list[Any]) -> None:
        self.plan, self.scheduler, self.ledger, self.clients = plan, scheduler, ledger, clients
        self.locks = [new_lock(clients[use.client], use) for use in plan.locks]
        self.items = Items(scheduler, ledger)
        self.running: dict[str, Task | threading.Thread] = {}

    def start(self, name: str, steps: tuple[Step, ...]) -> str:
        """Start a thread or task, and return its name."""
        name = self.scheduler.unique(name)
        actor = Actor(self, name)
        if self.plan.has_tasks:
            self.running[name] = task = cast(Task, asyncio.get_event_loop().create_task(actor.run(steps)))
            task.label = name
        else:
            self.running[name] = thread = threading.Thread(
                target=lambda: drive(actor.run(steps)), name=f"thread-{name}"
            )
            thread.start()
        return name

    def has_ended(self, name: str) -> bool:
        one = self.running.get(name)
        return one is not None and (one.done() if isinstance(one, Task) else not one.is_alive())

    async def join(self, names: list[str]) -> None:
        if self.plan.has_tasks:
            await asyncio.wait([cast(Task, self.running[name]) for name in names])
        else:
            self.scheduler.wait(lambda: all(map(self.has_ended, names)))

    async def sleep(self, delay_s: float) -> None:
        await result_of((asyncio.sleep if self.plan.has_tasks else time.sleep)(delay_s))


class Actor:
    """One thread or task of the program. It skips a step that would misuse the API at that moment."""

    def __init__(self, stage: Stage, name: str) -> None:
        self._stage, self._name = stage, name
        self._scheduler, self._ledger, self._plan = stage.scheduler, stage.ledger, stage.plan
        self._interrupter = Interrupter(stage.scheduler, name, self._handle)
        self._in_handler = False

    async def run(self, steps: tuple[Step, ...]) -> None:
        await self._steps(steps, is_outermost=True)
        self._scheduler.note(self._name, "ends")

    def _handle(self, steps: tuple[Step, ...]) -> None:
        self._in_handler = True
        drive(self._steps(steps))
        self._in_handler = False

    async def _steps(self, steps: tuple[Step, ...], *, is_outermost: bool = False) -> None:
        for step in steps:
            try:
                await getattr(self, f"_{step.verb}")(step)
            except holdfast.HoldfastError as error:
                self._scheduler.note(self._name, f"gets {type(error).__name__} from {step.how or step.verb}")
                if isinstance(error, holdfast.Misuse) and not self._may_be_refused(step):
                    self._ledger.fail(Check.NO_REFUSAL, f"{self._name} gets {describe(error)}")
            except INTERRUPTIONS:
                came = self._interrupter.last
                if not (is_outermost or (came is not None and came is step.disturbance and came.is_caught)):
                    raise
                if self._plan.has_tasks:
                    cast(Task, asyncio.current_task()).uncancel()
            except Exception as error:
                self._ledger.fail(Check.ERRORS, f"{self._name} gets {describe(error)}")
            self._ledger.check()

    def _may_be_refused(self, step: Step) -> bool:
        """Return whether the `Misuse` that ``step`` has just raised may be right."""
        # A handler may have interrupted an acquisition or a release, which the ledger does not show.
        if self._in_handler or self._ledger.closed:
            return True
        if step.verb == "submit":
            return False  # no program submits while it holds the lock
        if step.verb not in ("block", "acquire"):
            carries_its_lease = step.verb == "finish" or step.how in ("lease.release", "stack.close")
            return not carries_its_lease
        if self._ledger.find(step.lease) is not None:
            return False  # the lock was acquired, so the end of the block has raised
        stops_all_tasks = self._plan.has_tasks and not self._plan.is_async
        stopped = self._stage.running if stops_all_tasks else [self._name]
        return self._ledger.waits_for_itself(self._plan.locks[step.target], stopped)

    async def _call(self, step: Step, function: Callable[..., Any], *args: Any) -> Any:
        self._interrupter.arm(step)
        try:
            return await result_of(function(*args))
        finally:
            self._interrupter.disarm()

    def _lock(self, step: Step) -> Any:
        use = self._plan.locks[step.target]
        lock = self._stage.locks[step.target] if use.is_shared else new_lock(self._stage.clients[use.client], use)
        return Wrapper(lock) if step.is_wrapped else lock

    def _hold(self, step: Step, lease: Any, asked_at: float, **more: Any) -> Hold:
        use = self._plan.locks[step.target]
        hold = Hold(step.lease, self._name, use, use.client, step.how, lease, asked_at, **more)
        hold.in_handler = self._in_handler
        self._ledger.enter(hold)
        self._ledger.watch(hold)
        return hold

    @contextlib.contextmanager
    def _expecting_no_loss(self, hold: Callable[[], Hold | None]) -> Iterator[None]:
        """Check the `LeaseLost` of a first release. It may be the only sign that the engine has dropped the lease."""
        try:
            yield
        except holdfast.LeaseLost as error:
            if (one := hold()) is not None and one.releases == 1:
                self._ledger.check_loss(one, f"was lost ({str(error).rpartition(': ')[2]})")
            raise

    async def _block(self, step: Step) -> None:
        lock, asked_at, holds = self._lock(step), self._scheduler.now, list[Hold]()

        async def inside(lease: Any) -> None:
            self._interrupter.disarm()
            holds.append(self._hold(step, lease, asked_at))
            await self._body(step, holds[0])

        if step.how == "with lease":
            lock = await self._call(step, lock.acquire)
        else:
            self._interrupter.arm(step)
        try:
            with self._expecting_no_loss(lambda: holds[0] if holds else None):
                if step.how == "decorator":
                    await self._decorated(lock, inside)
                else:
                    await self._with(lock, inside)
        finally:
            self._interrupter.disarm()

    async def _body(self, step: Step, hold: Hold) -> None:
        """Execute the steps in the block of ``hold``, and prepare for the end of that block."""
        hold.in_block_of = self._name
        hold.users.add(self._name)
        hold.needs_clean_up = False
        try:
            await self._steps(step.bodies[0])
        finally:
            hold.in_block_of = ""
            self._ledger.let_go(hold, self._name, f"leaves the block of v{step.lease}")
            self._interrupter.arm(step, at_exit=True)

    async def _with(self, manager: Any, inside: Callable[[Any], Coroutine[Any, Any, None]]) -> None:
        def in_plain_function() -> None:
            with manager as lease:
                drive(inside(lease))

        if self._plan.is_async:
            async with manager as lease:
                await inside(lease)
        elif self._plan.has_tasks:
            with manager as lease:
                await inside(lease)
        else:
            in_plain_function()

    async def _decorated(self, lock: Any, inside: Callable[[Any], Coroutine[Any, Any, None]]) -> None:
        async def coroutine() -> None:
            await inside(None)

        await result_of(lock(coroutine if self._plan.is_async else lambda: drive(inside(None)))())

    async def _acquire(self, step: Step) -> None:
        lock, asked_at, stack = self._lock(step), self._scheduler.now, None
        generator: Any = None
        if step.how == "generator":
            generator = async_stream(lock) if self._plan.is_async else stream(lock)
            lease = await self._call(step, anext if self._plan.is_async else next, generator)
        elif step.how == "stack":
            stack = contextlib.AsyncExitStack() if self._plan.is_async else contextlib.ExitStack()
            enter = stack.enter_async_context if isinstance(stack, contextlib.AsyncExitStack) else stack.enter_context
            lease = await self._call(step, enter, lock)
        else:
            lease = await self._call(step, getattr(lock, step.how))
        if lease is not None:
            self._hold(step, lease, asked_at, lock=lock, stack=stack, generator=generator, needs_clean_up=True)

    async def _finish(self, step: Step) -> None:
        """End an acquisition that another actor has handed over: by a block on its lease, or through its generator."""
        if (hold := await self._find(step.lease)) is None:
            return

        async def inside(_: object = None) -> None:
            self._interrupter.disarm()
            await self._body(step, hold)

        self._scheduler.note(self._name, f"takes v{step.lease} over")
        generator, hold.generator = hold.generator, None
        self._interrupter.arm(step)
        try:
            with self._expecting_no_loss(lambda: hold), contextlib.suppress(StopIteration, StopAsyncIteration):
                if step.how == "with":
                    await self._with(hold.lease, inside)
                elif step.how == "generator.close":
                    await inside()
                    await result_of(close(generator))
                elif self._plan.is_async:
                    await generator.asend(inside)
                else:
                    generator.send(lambda: drive(inside()))
        finally:
            self._interrupter.disarm()

    async def _find(self, variable: float) -> Hold | None:
        """Return the acquisition in a variable. Wait a little if it is empty, since another actor may set it."""
        if self._ledger.find(variable) is None and not self._in_handler:
            await self._stage.sleep(0.1)
        hold = self._ledger.find(variable)
        return hold if hold is not None and hold.lease is not None else None

    def _is_meant_by_lock(self, hold: Hold) -> bool:
        """Return whether ``lock.release()`` here can only be meant for ``hold``, by the rule of the manual."""
        same = [one for one in self._ledger.holds if (one.use.name, one.client) == (hold.use.name, hold.client)]
        own = [one for one in same if self._name in one.users and not one.releases]
        if self._in_handler or hold.releases or any(one.in_handler for one in own):
            return False
        if own:
            return own[-1] is hold and hold.who == self._name
        return self._stage.has_ended(hold.who)

    async def _release(self, step: Step) -> None:
        hold = await self._find(step.lease)
        if hold is None or hold.is_being_released_by_lock:
            return
        if step.how == "lease.release":
            release = hold.lease.release
        elif step.how == "stack.close" and hold.stack is not None:
            release = hold.stack.aclose if self._plan.is_async else hold.stack.close
        elif step.how == "lock.release" and hold.how.endswith("acquire") and self._is_meant_by_lock(hold):
            release, hold.is_being_released_by_lock = hold.lock.release, True
        else:
            return
        self._ledger.let_go(hold, self._name, f"calls {step.how}() for v{step.lease}")
        try:
            with self._expecting_no_loss(lambda: hold):
                await self._call(step, release)
        finally:
            hold.is_being_released_by_lock = False

    async def _extend(self, step: Step) -> None:
        if (hold := await self._find(step.lease)) is not None and hold.use.is_short:
            asked_at = self._scheduler.now
            await self._call(step, hold.lease.extend, 3 * SHORT_S)
            self._scheduler.note(self._name, f"has extended v{step.lease} at {asked_at:.3f} s")

    async def _detach(self, step: Step) -> None:
        hold = await self._find(step.lease)
        if hold is None or hold.releases or hold.use.has("sticky") or hold.use.has("reentrant"):
            return
        self._ledger.let_go(hold, self._name, f"detaches v{step.lease}")
        asked_at = self._scheduler.now
        text = await self._call(step, hold.lease.detach)
        # A release or close that began during the call may have come first.
        if hold.releases == 1 and hold.client not in self._ledger.closed:
            hold.text, hold.promised_until = text, min(hold.ends_at, asked_at + SURE_S)

    async def _attach(self, step: Step) -> None:
        sent = await self._find(step.amount)
        if sent is None or not sent.text:
            return
        asked_at, promised_until, sent.promised_until = self._scheduler.now, sent.promised_until, -math.inf
        sent.attaches += 1
        try:
            lease = await self._call(step, self._stage.clients[step.target].attach, sent.text)
        except holdfast.LeaseLost:
            if self._scheduler.now < promised_until and sent.attaches == 1 and step.target not in self._ledger.closed:
                self._ledger.fail(Check.DETACHED, f"the first attach of {sent} raises LeaseLost")
            raise
        hold = Hold(step.lease, self._name, sent.use, step.target, "attach", lease, asked_at, ends_at=sent.ends_at)
        hold.needs_clean_up = True
        self._ledger.enter(hold)
        self._ledger.watch(hold)

    async def _submit(self, step: Step) -> None:
        items = self._stage.items
        use = self._plan.locks[step.target]
        batched = self._stage.clients[use.client].batched(use.name, max_size=step.amount, **options_of(use))
        function = items.run_in_task if self._plan.is_async else items.run_in_thread
        try:
            # The further argument leaves out the options, so that hasty and patient callers share their batches.
            result = await self._call(step, batched.call, function, step.lease, LockUse(use.name, use.client))
        except holdfast.HoldfastError as error:
            items.check_error(step.lease, use, error)
            raise
        self._scheduler.note(self._name, f"gets {result!r}")
        items.check_result(step.lease, result)

    async def _read(self, step: Step) -> None:
        name = f"cell-{step.amount}"
        value = (await self._call(step, self._stage.clients[step.target].cell(name).read)).value
        if value != name.encode():
            self._ledger.fail(Check.OWN_REPLY, f"{self._name} reads {name}, and gets {value!r}")

    async def _sleep(self, step: Step) -> None:
        await self._call(step, self._stage.sleep, step.amount)

    async def _close(self, step: Step) -> None:
        for hold in self._ledger.holds:
            if (hold.who, hold.client, hold.releases) == (self._name, step.target, 0):
                self._ledger.let_go(hold, self._name, f"gives up v{hold.variable}")
        self._scheduler.note(self._name, f"closes hf{step.target}")
        self._ledger.closed.add(step.target)
        client = self._stage.clients[step.target]
        await self._call(step, client.aclose if self._plan.is_async else client.close)

    async def _children(self, step: Step) -> None:
        names = [self._stage.start(f"{self._name}.{number}", body) for number, body in enumerate(step.bodies, 1)]
        if step.how == "join" and names:
            await self._stage.join(names)

    async def _cancel_all(self, _: Step) -> None:
        self._scheduler.note(self._name, "cancels all other tasks")
        self._ledger.cancelled_all_at = self._scheduler.now
        for task in sorted(cast(set[Task], asyncio.all_tasks()), key=lambda one: one.number):
            if task is not asyncio.current_task():
                task.cancel()
        await asyncio.sleep(0.1)
