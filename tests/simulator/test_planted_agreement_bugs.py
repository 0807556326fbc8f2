"""The simulator finds the ways in which a client and its engine can disagree for good, also in Redis' scripts."""

from collections.abc import Callable
from typing import Any

import pytest

from holdfast._transport.redis.script import Script
from holdfast.core import claim_state as claims
from holdfast.core import engine_client, session
from holdfast.core.groups import rejoining
from holdfast.core.locks import detaching
from holdfast.engines.redis import lock_scripts, scripts
from holdfast.lab.servers.server import NotInstalled
from holdfast.model import CHECK, NEVER_S
from simulator.backends import real_redis
from simulator.protocols import KINDS, plan_of
from simulator.simulation import run
from tests.support.planting import occurrences, replaced
from tests.support.saved_plans import saved_plan

Patch = pytest.MonkeyPatch


def redis_scripts() -> list[Script]:
    return [value for module in (scripts, lock_scripts) for value in vars(module).values() if isinstance(value, Script)]


def in_scripts(patch: Patch, right: str, wrong: str) -> None:
    is_quoted = any(occurrences(script.source.decode(), right) for script in redis_scripts())
    assert is_quoted, f"no script contains {right!r}"
    edited = real_redis.edited

    def with_bug(source: bytes, constants: Any) -> bytes:
        return edited(replaced(source.decode(), right, wrong).encode(), constants)

    patch.setattr(real_redis, "edited", with_bug)


def any_reply_renews(patch: Patch) -> None:
    """A holder that is told that it waits takes that for a renewal."""
    patch.setattr(claims, "confirms", lambda status, token: True)


def counts_from_the_first_try(patch: Patch) -> None:
    """A renewal that had to be repeated counts from its first attempt, and nobody looks whether the lease is over."""
    retry = engine_client.EngineClient.retry

    async def retried(self: Any, operation: str, *rest: Any) -> Any:
        began = self.runtime.now()
        reply = await retry(self, operation, *rest)
        return (began, reply[1]) if operation == "renew" else reply

    patch.setattr(engine_client.EngineClient, "retry", retried)
    patch.setattr(session.Session, "is_usable", lambda self, claim_state: True)


def nobody_admits_the_rest(patch: Patch) -> None:
    """After a full batch of admissions, no renewal goes on."""
    in_scripts(patch, "if not is_holder and may_have_room", "if false and may_have_room")


def nobody_asks_again(patch: Patch) -> None:
    """A waiter keeps to the time that it was told, although the claims ahead of it have changed."""
    deliver = session.Session.deliver
    patch.setattr(session.Session, "deliver", lambda self, signal: signal.kind == CHECK or deliver(self, signal))


def members_stay_out(patch: Patch) -> None:
    patch.setattr(rejoining._Rejoiner, "on_ended", lambda self, claim_state: None)


def everybody_gets_a_ticket(patch: Patch) -> None:
    new = session.Session.new_claim_state

    def own_ticket(self: Any, turnstile: Any, *rest: Any, **options: Any) -> Any:
        if turnstile.name.startswith("attached:"):
            turnstile = type(turnstile)("lock", f"attached:{self.new_id()}", 1)
        return new(self, turnstile, *rest, **options)

    patch.setattr(session.Session, "new_claim_state", own_ticket)


def attach_drops_max_hold(patch: Patch) -> None:
    async def never(*_: Any) -> float:
        return NEVER_S

    patch.setattr(detaching, "_hold_until", never)


def attach_does_not_renew(patch: Patch) -> None:
    parse = detaching.parse

    def parsed(*given: Any) -> detaching.Detached:
        detached = parse(*given)
        detached.claim_state.terms = detached.claim_state.terms._replace(renews=False)
        return detached

    patch.setattr(detaching, "parse", parsed)


def attach_writes_no_tombstone(patch: Patch) -> None:
    parse = detaching.parse

    def parsed(*given: Any) -> detaching.Detached:
        detached = parse(*given)
        detached.claim_state.footprint.outcome_unknown = False
        return detached

    patch.setattr(detaching, "parse", parsed)


def a_release_deletes_the_queue(patch: Patch) -> None:
    in_scripts(patch, "if not is_alone then return 0 end", "")


def found(protocol: str, seed: int) -> set[str]:
    return {one.kind for verdict in run(plan_of(protocol, seed)).verdicts for one in verdict.violations}


BUGS = [
    ("long-holds", any_reply_renews, "holds, but the engine says that it waits", 2018),
    ("lock", counts_from_the_first_try, "ended lease", 414),
    ("crowd@redis", nobody_admits_the_rest, "fits, but is not admitted", 27),
    ("lock@redis", a_release_deletes_the_queue, "waits, but the engine does not know it", 55),
    ("rate", nobody_asks_again, "sleeps past its turn", 5047),
    ("rate@redis", nobody_asks_again, "sleeps past its turn", 615),
    ("group", members_stay_out, "is not in its group", 1),
    ("detach", everybody_gets_a_ticket, "two at once", 1),
    ("detach", attach_drops_max_hold, "too long", 1),
    ("detach", attach_does_not_renew, "lost", 65),
    ("detach", attach_writes_no_tombstone, "left and stands", 1080),
]
"""Each bug with the protocol and the kind of violation that show it, and the seed at which the search begins."""


@pytest.mark.parametrize(("protocol", "plant", "kind", "begin"), BUGS, ids=lambda one: getattr(one, "__name__", None))
def test_a_planted_disagreement_is_found(protocol: str, plant: Callable[[Patch], None], kind: str, begin: int) -> None:
    try:
        KINDS[protocol].backend.require()
    except NotInstalled as missing:
        pytest.skip(str(missing))
    with Patch.context() as patch:
        plant(patch)
        seed = next((seed for seed in range(begin, begin + 3000) if kind in found(protocol, seed)), None)
    assert seed is not None
    assert not found(protocol, seed), "without the bug, the same seed is fine"


@pytest.mark.slow
def test_a_lock_that_is_free_at_each_comparison_but_held_between_them_shows_no_difference() -> None:
    try:
        real_redis.require()
    except NotInstalled as missing:
        pytest.skip(str(missing))
    assert run(saved_plan("election@quorum", 93)).violations == []
