"""Recommends a deployment for `holdfast choose lock`, by speed, ease of setup and behaviour under faults."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from ..._util.numbers import count, duration, number
from .choice import SAME, Criterion, RankedChoice, choose
from .deployments import DEPLOYMENTS, FAULTS, KEPT, STOPS, Deployment
from .lock_figures import MeasuredLocks
from .lock_questions import LockAnswers
from .locking_modes import LockingMode, ModeOnDeployment, choose_mode, may_be_sticky, slowness


class LockCandidate(NamedTuple):
    """A deployment with estimates of its speed, which are None if it was not measured, and of its setup."""

    deployment: Deployment
    # The time to acquire and release a free lock, with round trips.
    pair_s: float | None
    quickest_s: float | None
    """The same for a sticky lock, if the answers allow one."""
    # How many times per second a busy lock can pass from one holder to the next.
    turns_per_s: float | None
    setup_steps: int
    """0 for no work, 1 for changing a setting, and else the number of new servers plus 1."""


@dataclass(frozen=True, slots=True)
class LockAdvice:
    """Which deployment to run, and how to use it."""

    answers: LockAnswers
    measured: MeasuredLocks
    choice: RankedChoice[LockCandidate]
    mode: RankedChoice[ModeOnDeployment] | None
    """The ranking of modes on the recommended deployment, if there is one."""
    ttl_s: float | None
    warnings: tuple[str, ...]


def candidates(answers: LockAnswers, measured: MeasuredLocks) -> list[LockCandidate]:
    """Return all deployments, with their speed estimated for the user's network and workload."""
    found: list[LockCandidate] = []
    for deployment in DEPLOYMENTS:
        figures = measured.of(deployment.key)
        network_s = 0.0 if answers.machines == "one" or deployment.key in measured.here else answers.round_trip_ms / 1e3
        pair_s = quickest_s = turns = None
        if figures is not None:
            pair_s = figures.pair_s + deployment.round_trips * network_s
            quickest_s = figures.kept_pair_s if may_be_sticky(answers, deployment) else pair_s
            turns = 1 / (1 / figures.turns_per_s(answers.hold_ms / 1e3) + deployment.round_trips / 2 * network_s)
        found.append(LockCandidate(deployment, pair_s, quickest_s, turns, _setup_steps(deployment, answers)))
    return found


def _setup_steps(deployment: Deployment, answers: LockAnswers) -> int:
    if not deployment.servers or deployment.key in answers.running:
        return 0
    return 1 if deployment.setting_of in answers.running else 1 + deployment.servers


def objections(answers: LockAnswers, candidate: LockCandidate) -> Iterator[str]:
    """Yield each reason for which the answers exclude a deployment."""
    deployment = candidate.deployment
    if answers.machines == "many" and not deployment.servers:
        yield "works on one machine only"
    if answers.recipe != "lock" and deployment.exclusive_only:
        yield f"has only exclusive locks, no {answers.recipe}"
    if answers.fair == "yes" and not deployment.fair:
        yield "does not always let waiting programs take turns"
    for fault in FAULTS:
        if fault in answers.survive:
            yield from _harm(answers, deployment, fault)
    if answers.site_loss == "continue":
        if answers.sites == "1" or not deployment.servers:
            yield "runs in a single data centre, so it cannot survive the loss of that data centre"
        elif answers.sites == "2":
            yield "cannot fail over safely with only two data centres: neither can tell whether the other is down"
        else:
            yield from _harm(answers, deployment, "node")
    if deployment.fastest_takeover_s > answers.takeover_s:
        required = f"{answers.takeover_s:g} s are required"
        yield f"a dead holder's lock is free after {deployment.fastest_takeover_s:g} s at the earliest, but {required}"
    if answers.contenders >= MANY and not deployment.thousands_wait:
        yield (
            "each new waiter fetches the list of all other waiters from the server, which is too slow with "
            f"{answers.contenders:,} of them"
        )
    yield from slowness(answers, candidate.quickest_s)


def _harm(answers: LockAnswers, deployment: Deployment, fault: str) -> Iterator[str]:
    outcome = deployment.faults[fault]
    is_fenced = answers.double == "token" and outcome.is_covered_by_tokens
    loss_does_harm = answers.must_be_right and not is_fenced
    if outcome.kind == STOPS or (outcome.kind != KEPT and loss_does_harm):
        yield f"{fault}: {outcome.explanation}"


MANY = 1000
"""If one lock has this many waiters or more, the manual advises against ZooKeeper and etcd."""


def criteria(answers: LockAnswers) -> list[Criterion[LockCandidate]]:
    """Return the criteria for deployments, the most important first."""
    setup_steps = Criterion[LockCandidate]("to set up", lambda candidate: candidate.setup_steps, describe_setup)
    turns = Criterion[LockCandidate](
        f"holders per second, {answers.hold_ms:g} ms each",
        lambda candidate: candidate.turns_per_s,
        number,
        more=True,
        tolerance=SAME,
    )
    pair = Criterion[LockCandidate](
        "time for a free lock", lambda candidate: candidate.pair_s, duration, tolerance=SAME
    )
    speed = [turns, pair] if answers.contended else [pair]
    of_faults = f"of {len(FAULTS)} faults"
    goes_on = Criterion[LockCandidate](
        "works again without help",
        lambda candidate: candidate.deployment.faults_survived,
        lambda n: f"after {n:g} {of_faults}",
        more=True,
    )
    keeps = Criterion[LockCandidate](
        "loses nothing",
        lambda candidate: candidate.deployment.faults_without_loss,
        lambda n: f"after {n:g} {of_faults}",
        more=True,
    )
    orders = {
        "simple": [setup_steps, *speed, keeps],
        "fast": [*speed, setup_steps, keeps],
        "available": [goes_on, keeps, setup_steps, *speed],
    }
    return orders[answers.prefer]


def describe_setup(setup_steps: float) -> str:
    """Return ``setup_steps`` in words: "nothing", "a setting", "1 server" and so on."""
    return ("nothing", "a setting")[int(setup_steps)] if setup_steps < 2 else count(int(setup_steps) - 1, "server")


def advise(answers: LockAnswers, measured: MeasuredLocks) -> LockAdvice:
    """Recommend a deployment, a mode and a TTL."""
    choice = choose(candidates(answers, measured), partial(objections, answers), criteria(answers))
    best = choice.best
    if best is None:
        return LockAdvice(answers, measured, choice, None, None, tuple(_site_warnings(answers, None)))
    figures = measured.of(best.deployment.key)
    mode = choose_mode(answers, best.deployment, pair_s=best.pair_s, turns_per_s=best.turns_per_s, figures=figures)
    ttl_s = best.deployment.ttl_for(answers.takeover_s)
    warnings = (*_warnings(answers, best.deployment, mode.best), *_site_warnings(answers, best.deployment))
    return LockAdvice(answers, measured, choice, mode, ttl_s, warnings)


def _site_warnings(answers: LockAnswers, best: Deployment | None) -> Iterator[str]:
    """Yield advice on surviving the loss of a data centre. ``best`` is None if no deployment suits."""
    if answers.site_loss == "continue" and answers.sites != "3":
        yield (
            "to survive the loss of a data centre automatically, locks need servers at three sites; one "
            "small server at another provider is enough for the third (--sites 3)"
        )
        yield (
            "if you have only two data centres, you have two options. One is manual failover to a "
            "synchronous standby; for advice on that, run again with --sites 2 --site-loss stop --survive "
            "node. The other is a separate engine in each data centre, guarding only the data there"
        )
    if best is None or not best.servers:
        return
    if answers.site_loss == "continue":
        yield (
            "spread the servers so that no data centre has a majority of them. Put a primary, its replica "
            "and the failover manager in different data centres"
        )
    elif answers.sites == "2":
        yield (
            "locks stop working if you lose your main data centre, the one with the primary or with most of "
            "the servers. Before you fail over to the other data centre, make sure that the old servers are "
            "really down. The failover may lose locks and cells, unless you switch to a synchronous "
            "standby"
        )


def _warnings(answers: LockAnswers, best: Deployment, mode: ModeOnDeployment | None) -> Iterator[str]:
    if answers.double == "cell":
        yield (
            "keep the data in a cell, holdfast's lock-protected storage, and get write access with "
            "cell.open(lease); the cell then refuses writes from former holders of the lock"
        )
    if answers.double == "token":
        yield (
            "send lease.token with each write, and let the storage refuse tokens lower than the highest that it has "
            "seen"
        )
        if best.faults["node"].is_covered_by_tokens:
            yield (
                "a failover can lose the newest locks, so only that check protects your data. Tokens come from the "
                "servers' clocks, so run NTP on the primary and the replicas"
            )
        if mode is not None and mode.mode is not LockingMode.QUEUE:
            yield "with sticky=True, read lease.token while you hold the lock, not after its release"
    if answers.double == "unguarded":
        yield (
            "no lock makes unchecked writes safe: a holder that was paused for longer than its lease still "
            "writes afterwards. Make your storage check the fencing token (lease.token), or let a single "
            "process do all writes"
        )
    if best.servers and best.needs_death_detection(answers.takeover_s):
        yield (
            "to free a crashed holder's lock as fast as you asked for, add ?ends_with_connection=true to the "
            "URL; a client then also loses its locks when its connection breaks"
        )
    if mode is not None and mode.mode is LockingMode.BATCH:
        yield (
            "with batch_s=0.005, a process may reuse the lock for 5 ms; so if N processes want the lock, "
            "each waits for up to N × (5 ms + the time for which the lock is held)"
        )
