"""The changes that users make from the console: evicting, handing over and draining.

Each function that prepares an action changes nothing. It raises `Misuse` unless the target is still as the user saw it.
"""

import shlex
from collections.abc import Callable

from ..._util.messages import get_logger
from ...errors import HoldfastError, Misuse
from ...model import ClaimView
from ...sync import Client
from ...sync.eviction import evict, find_claims
from ..core_access import check_leader, drive, hand_over, rules_of
from ..status.listing import shown_owner
from .action_runner import Action, ActionOutcome
from .stores import StoreOverview

log = get_logger("holdfast.console")

HAND_OVER_S = 60.0
"""How long a hand-over waits for the new leader."""


def prepare_eviction(client: Client, *, kind: str, name: str, token: int, id: str, admitted: bool) -> Action:
    """Prepare to evict the claim with this ``token`` and ``id``.

    ``admitted`` is false if the user has confirmed the eviction of a waiter. A holder is then left alone.
    """
    # The token alone is not enough, since redis-py's own lock has none.
    chosen = [found for found in find_claims(client, kind, name, token=token) if found.claim.id == id]
    if not chosen:
        raise Misuse("nothing to evict: this client no longer holds the lock or waits for it")
    claim = chosen[0].claim
    if claim.admitted and not admitted:
        raise Misuse("nothing was evicted: this client no longer waits, but holds the lock now")
    owner = shown_owner(kind, claim.owner)
    target = f"{owner} from {kind}:{name}"

    def run(report: Callable[[str], None]) -> ActionOutcome:
        log.warning("evicting the client %s from %s:%s (fencing token %s)", owner, kind, name, token)
        unconfirmed: list[ClaimView] = []
        for _ in evict(client, chosen, on_unconfirmed=unconfirmed.append):
            log.warning("evicted the client %s from %s:%s (fencing token %s)", owner, kind, name, token)
        if unconfirmed:
            warning = f"evicted {target}, but it has not confirmed that its command has stopped, which may still run"
            return ActionOutcome(warning, is_warning=True)
        return ActionOutcome(f"evicted {target}")

    return Action(f"evicting {target}", run)


def prepare_hand_over(client: Client, *, name: str, leader_id: str) -> Action:
    """Prepare to hand an election over from the leader with this id to the next candidate."""
    election = client.election(name)
    address = f"election:{name}"
    former = check_leader(address, election.leader(), leader_id)

    def run(report: Callable[[str], None]) -> ActionOutcome:
        log.warning("handing over the leadership of %s from %s", name, former.owner)
        rules = rules_of(election)
        leader = drive(
            hand_over(client.session, rules, to=None, stay_out_s=0, timeout_s=HAND_OVER_S, leader_id=leader_id)
        )
        log.warning("handed over the leadership of %s to %s", name, leader.owner)
        return ActionOutcome(f"{leader.owner} leads {address}")

    return Action(f"handing over {address} from {former.owner}", run)


def prepare_drain(stores: StoreOverview, *, store: str, node: str, epoch: int) -> Action:
    """Prepare to move all data off a node, as planned for this ``epoch`` of the store map."""
    planned = stores.plan(store, node)
    if planned.before.epoch != epoch or planned.before.moving:
        raise Misuse(
            "no data was moved off this node, because the nodes of the store have changed in the "
            "meantime: review the change and confirm again"
        )
    target = f"{node} of the store {store}"

    def run(report: Callable[[str], None]) -> ActionOutcome:
        log.warning("draining the node %s of the store %s: its data is being moved to the other nodes", node, store)
        try:
            stores.apply(store, planned, lambda moved: report(f"{moved.done:,} of {moved.of:,} partitions moved"))
        except HoldfastError as error:
            advice = f"if the change has begun, holdfast store apply {shlex.quote(store)} continues it"
            raise HoldfastError(f"{error} ({advice})") from error
        log.warning("drained the node %s of the store %s", node, store)
        return ActionOutcome(f"drained {target}")

    return Action(f"draining {target}", run)
