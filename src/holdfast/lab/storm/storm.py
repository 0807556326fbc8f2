"""Runs one storm: starts the members, injects and heals faults, lets the members recover, and checks the history."""

import contextlib
import json
import os
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ..._runtime.threads import drive
from ..._util.clock import now
from ..._util.private_files import make_folder
from ...contract import Capabilities
from ...core.recovery import ENDED, LOSS
from ...errors import HoldfastError
from ...sync import Client, connect
from .. import history
from ..checkers import CHECKERS, Verdict
from .crew import StormCrew
from .intended_effects import excused
from .nemesis import Nemesis
from .observer import bounds, observe
from .plan import FAULTS, StormPlan
from .targets import StormTarget
from .workloads import WORKLOADS, Workload
from .workloads.base import WAIT_S

PATIENCE_S = 5.0
"""Generous, because a long storm is wasted if reading its results times out on a busy machine."""

CALM_S = 1.0
"""How long the members of another library's storm go on after the last fault, beyond the expiry of a lease."""


@dataclass(frozen=True, slots=True)
class CheckedWorkload:
    """The verdict of one checker on one workload."""

    workload: str
    verdict: Verdict
    promised: bool
    """Whether holdfast guarantees that the check passes. No lock can protect plain files, which have no fence."""


@dataclass(frozen=True, slots=True)
class StormOutcome:
    """The results of a test in which faults were injected."""

    plan: StormPlan
    title: str
    folder: Path
    faults: Counter[str]
    seconds: float
    acquired: Counter[str]
    """How many times locks were acquired, by workload."""
    judged: list[CheckedWorkload]

    @property
    def ok(self) -> bool:
        """Whether the locks have kept all their guarantees in this test."""
        return all(judged.verdict.ok for judged in self.judged if judged.promised)


def unsupported_workloads(capabilities: Capabilities, workloads: Sequence[str]) -> dict[str, str]:
    """Return the parts of a test that need features which the servers lack, each with the reason."""
    lacking = {name: WORKLOADS[name].lacks(capabilities) for name in workloads}
    return {name: f"the {capabilities.engine} engine has no {what}" for name, what in lacking.items() if what}


def impossible_faults(target: StormTarget, faults: Sequence[str]) -> dict[str, str]:
    """Return the faults that cannot be injected into these servers, each with the reason."""
    found: dict[str, str] = {}
    for name in faults:
        if FAULTS[name].network and not target.hosts:
            found[name] = (
                "the test cannot route connections to this engine through its proxy, which injects network faults"
            )
        elif FAULTS[name].server and not target.servers:
            found[name] = "only a server that the test has started itself can be restarted or wiped"
        elif name == "flush" and not target.flushes:
            found[name] = "only Redis servers can be emptied"
    return found


def workload_types(plan: StormPlan) -> list[type[Workload]]:
    if plan.rival:
        from ..rivals.member import RivalCounter

        return [RivalCounter]
    return [WORKLOADS[name] for name in plan.workloads]


def run(
    plan: StormPlan, target: StormTarget, folder: Path, check: Callable[[], None], say: Callable[[str], None]
) -> StormOutcome:
    """Run a storm, and write its results to ``folder``.

    ``check`` is called often, and may raise to abort. ``say`` shows a message to the user.
    """
    raw = folder / "raw"
    options: dict[str, Any] = {
        "namespace": f"holdfast-storm-{os.getpid()}-{plan.seed}",
        "ttl_s": target.ttl_s,
        "folder": str(raw),
        "seed": plan.seed,
        "workloads": plan.workloads,
        "rival": plan.rival,
    }
    kinds = workload_types(plan)
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(connect(target.url, namespace=options["namespace"], patience_s=PATIENCE_S))
        client.ping()
        # Cleanups run in reverse order, so this one runs after all processes have ended.
        stack.callback(_clean, client, kinds, options["namespace"], say)
        make_folder(raw)
        quick = stack.enter_context(connect(target.url, namespace=options["namespace"], patience_s=1.0))
        crew = stack.enter_context(contextlib.closing(StormCrew(target, options, raw, check)))
        crew.write("start", fair=client.capabilities.fair, **_start(plan, target, kinds))
        nemesis = Nemesis(plan, crew, quick, [key for kind in kinds for key in kind.turnstiles])
        for _ in range(plan.members):
            check()
            crew.start()
        crew.wait_until(lambda: all(member.has_reported("ready") for member in crew.members), "all members run")
        began = now()
        nemesis.run()
        nemesis.heal()
        crew.write("calm")
        seconds = now() - began
        _finish_calmly(crew, client, kinds, say)
        _record_final_state(crew, client, target, kinds, options)
        crew.write("end")
    return judge(plan, target.title, folder, nemesis.counts, seconds)


def _start(plan: StormPlan, target: StormTarget, kinds: Sequence[type[Workload]]) -> dict[str, Any]:
    return {
        "version": history.VERSION,
        "workload": ", ".join(plan.workloads),
        "engine": target.title,
        "seed": plan.seed,
        "faults": list(plan.faults),
        "members": plan.members,
        "ttl_s": target.ttl_s,
        "rival": plan.rival,
        "capacity": {key: capacity for kind in kinds for key, capacity in kind.capacities.items()} or 1,
        "progress_s": WAIT_S + 2 * target.expiry_s,
        **bounds(target, kinds),
    }


def _finish_calmly(
    crew: StormCrew, client: Client, kinds: Sequence[type[Workload]], say: Callable[[str], None]
) -> None:
    crew.wait_until(lambda: all(member.has_reported("ready") for member in crew.members), "the newest members run")
    if any("agreement" in kind.checkers for kind in kinds):
        observe(crew, client, kinds, say)
    else:
        expiry_s = crew.target.expiry_s
        until = now() + expiry_s + CALM_S
        crew.wait_until(lambda: now() > until, "the time without faults is over", 2 * expiry_s + 60)
    for member in crew.members:
        member.send("finish")
    try:
        crew.wait_until(
            lambda: all(member.has_reported("finished") for member in crew.members), "all members finish", WAIT_S + 60
        )
    except HoldfastError as trouble:
        say(str(trouble))
        crew.write("note", text=str(trouble))


def _record_final_state(
    crew: StormCrew, client: Client, target: StormTarget, kinds: Sequence[type[Workload]], options: dict[str, Any]
) -> None:
    """Record the final queues and values."""
    # First wait until the locks of killed processes have expired.
    until = now() + 1.5 * target.expiry_s + 5
    keys = {key for kind in kinds for key in kind.turnstiles}
    while (status := _claims(client)).keys() & keys and now() < until:
        crew.check()
        time.sleep(0.1)
    for kind in kinds:
        for key in kind.turnstiles:
            crew.write("final", key=key, of="claims", value=status.get(key, []))
        for final in kind.finals(client, options):
            crew.write("final", **final)


def _claims(client: Client) -> dict[str, list[int]]:
    session = client.session
    pages = [drive(session.call(session.engine.page("")))]
    while pages[-1].next:
        pages.append(drive(session.call(session.engine.page("", pages[-1].next))))
    found = [listed.turnstile for page in pages for listed in page.found if listed.turnstile not in (LOSS, ENDED)]
    snapshots = [drive(session.call(session.engine.look(turnstile))) for turnstile in found]
    return {
        f"{snapshot.kind}:{snapshot.name}": [claim.token for claim in snapshot.claims]
        for snapshot in snapshots
        if snapshot.claims
    }


def _clean(client: Client, kinds: Sequence[type[Workload]], namespace: str, say: Callable[[str], None]) -> None:
    try:
        for cell in [cell for kind in kinds for cell in kind.cells]:
            client.cell(cell).drop()
    except HoldfastError as trouble:
        say(f"could not delete the test's data, so some of it may remain in the namespace {namespace}: {trouble}")


def judge(plan: StormPlan, title: str, folder: Path, faults: Counter[str], seconds: float) -> StormOutcome:
    """Merge the members' histories in ``folder``, check them, and write the verdicts."""
    events = history.read(folder / "raw").events
    history.write(folder / "history.jsonl", events)
    judged: list[CheckedWorkload] = []
    acquired: Counter[str] = Counter()
    sorted_ = excused(events)
    for kind in workload_types(plan):
        name = kind.name
        kept = list(history.of_keys(sorted_, kind.owns))
        counts = Counter(event["what"] for event in kept)
        acquired[name] = counts["own"] or counts["joined"]
        judged += [CheckedWorkload(name, CHECKERS[checker](kept), True) for checker in kind.checkers]
        if kind.bare:
            bare = list(history.of_keys(sorted_, kind.bare.__contains__))
            judged.append(CheckedWorkload(name, CHECKERS["writes"](bare), False))
    outcome = StormOutcome(plan, title, folder, faults=faults, seconds=seconds, acquired=acquired, judged=judged)
    (folder / "verdicts.json").write_text(json.dumps(verdicts_json(outcome), indent=2) + "\n")
    return outcome


def verdicts_json(outcome: StormOutcome) -> dict[str, Any]:
    """Return the results of a test in the format of the file verdicts.json."""
    plan = outcome.plan
    return {
        "engine": outcome.title,
        "rival": plan.rival,
        "seed": plan.seed,
        "seconds": round(outcome.seconds, 1),
        "members": plan.members,
        "faults": dict(outcome.faults),
        "acquired": dict(outcome.acquired),
        "ok": outcome.ok,
        "verdicts": [
            {"workload": judged.workload, "promised": judged.promised, **judged.verdict.as_json()}
            for judged in outcome.judged
        ],
    }
