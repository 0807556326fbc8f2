"""Describes a run: its program as Python, and the events that led to its end."""

from collections.abc import Iterator, Sequence

from .finder import Finder
from .plan import LockUse, Outcome, Plan, Step
from .shrink import shrink

LAST_EVENTS = 30


def explain(finder: Finder, plan: Plan, outcome: Outcome, needs: Sequence[str] = ()) -> str:
    """Shrink a failure, and return its story with the command that replays it."""
    options = [f"--seeds {plan.seed}", *(["--words", *needs] if needs else [])]
    return f"{tell(*shrink(finder, plan, outcome))}\n\nreplay: python -m simulator.one_process {' '.join(options)}"


def verdict(plan: Plan, outcome: Outcome) -> str:
    if outcome.broken is None:
        return f"seed {plan.seed}: all checks hold"
    return f'seed {plan.seed} breaks "{outcome.broken}": {outcome.why}'


def tell(plan: Plan, outcome: Outcome, *, most_events: int = LAST_EVENTS) -> str:
    """Return the verdict, the program and the last events."""
    events = [f"  {one.at_s:8.3f} s  {one.who} {one.what}" for one in outcome.events]
    if len(events) > most_events:
        events[:-most_events] = [f"  ({len(events) - most_events} earlier events)"]
    return "\n".join([verdict(plan, outcome), "", *(f"  {line}" for line in program(plan)), "", *events])


def program(plan: Plan) -> Iterator[str]:
    """Yield the lines of the program."""
    yield f"hf0, hf1 = two clients of {'holdfast.aio' if plan.is_async else 'holdfast'}"
    used = {step.target for step in plan.steps() if step.verb in ("block", "acquire")}
    for number, use in enumerate(plan.locks):
        if number in used and use.is_shared:
            yield f"lock{number} = {_making(use)}"
    for name, steps in zip(plan.names, plan.actors, strict=True):
        if steps:
            yield f"{'task' if plan.has_tasks else 'thread'} {name}:"
            yield from _indented(plan, steps)


def _making(use: LockUse) -> str:
    arguments = ", ".join([repr(use.name), *["2"] * (use.kind == "semaphore"), *(f"{k}={v}" for k, v in use.options)])
    if use.kind in ("read", "write"):
        return f"hf{use.client}.rwlock({arguments}).{use.kind}()"
    return f"hf{use.client}.{use.kind}({arguments})"


def _indented(plan: Plan, steps: tuple[Step, ...]) -> Iterator[str]:
    for line in [line for step in steps for line in _lines(plan, step)] or ["pass"]:
        yield f"    {line}"


def _lines(plan: Plan, step: Step) -> Iterator[str]:
    line = _statement(plan, step)
    if (disturbance := step.disturbance) is not None:
        line += f"  # {disturbance.kind} {'as it ends' if disturbance.at_exit else 'during the call'}"
        line += ":" if disturbance.handler else ", caught here" * disturbance.is_caught
    yield line
    if disturbance is not None and disturbance.handler:
        yield from (f"    # {one[4:]}" for one in _indented(plan, disturbance.handler))
    for number, body in enumerate(step.bodies, 1):
        if step.verb == "children":
            yield f"    child {number}:"
            yield from (f"    {one}" for one in _indented(plan, body))
        elif step.how != "generator.close":
            yield from _indented(plan, body)


def _statement(plan: Plan, step: Step) -> str:
    wait, lease, client = "await " * plan.is_async, f"v{step.lease}", f"hf{step.target}"
    if step.verb == "submit":
        use = plan.locks[step.target]
        options = "".join(f", {name}={value}" for name, value in (*use.options, ("max_size", step.amount)))
        return f"{wait}hf{use.client}.batched({use.name!r}{options}).call(run, {step.lease})"
    if step.verb in ("block", "acquire"):
        use = plan.locks[step.target]
        lock = f"lock{step.target}" if use.is_shared else _making(use)
        lock = f"Wrapper({lock})" if step.is_wrapped else lock
        return {
            "generator": f"{lease} = {wait}{'a' * plan.is_async}next(generator{step.lease})  # yields in `with {lock}`",
            "with": f"{'async ' * plan.is_async}with {lock} as {lease}:",
            "with lease": f"{'async ' * plan.is_async}with {wait}{lock}.acquire() as {lease}:",
            "decorator": f"in a call ({lease}) of a function under @{lock}:",
            "stack": f"{lease} = {wait}stack{step.lease}.enter_{'async_' * plan.is_async}context({lock})",
        }.get(step.how, f"{lease} = {wait}{lock}.{step.how}()")
    return {
        "lease.release": f"{wait}{lease}.release()",
        "lock.release": f"{wait}(the lock of {lease}).release()",
        "stack.close": f"{wait}stack{step.lease}.{'a' * plan.is_async}close()",
        "with": f"{'async ' * plan.is_async}with {lease}:",
        "generator.send": f"resume generator{step.lease}, whose block ends after:",
        "generator.close": f"{wait}generator{step.lease}.{'a' * plan.is_async}close()",
        "extend": f"{wait}{lease}.extend(3)",
        "detach": f"text{step.lease} = {wait}{lease}.detach()",
        "attach": f"{lease} = {wait}{client}.attach(text{step.amount})",
        "read": f"{wait}{client}.cell('cell-{step.amount}').read()",
        "sleep": f"{'await ' * plan.has_tasks}sleep({step.amount:g})",
        "close": f"{wait}{client}.{'a' * plan.is_async}close()",
        "join": "start, and wait for:",
        "leave": "start:",
        "cancel_all": "cancel all other tasks",
    }[step.how or step.verb]
