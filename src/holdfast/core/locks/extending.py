"""Moves the end of a lease that lives by its holder's progress.

Only ``hold_until`` moves. The engine sees ordinary renewals with the claim's own TTL, and only their replies move the
deadline. A longer TTL would be unsafe: a delayed renewal would cut it short, and etcd and ZooKeeper cannot change it.
"""

from collections.abc import Iterable

from ...errors import LeaseLost, Unavailable
from .. import claim_layers
from ..claim_state import ClaimState, lost_message
from ..session import Session
from .lease import LeaseBase, claim_state_of
from .options import check_extension


async def extend(session: Session, leases: Iterable[LeaseBase], seconds: float) -> None:
    """Let leases last for ``seconds`` from now, and wait for their renewal. Raises `LeaseLost` or `Unavailable`."""
    check_extension(seconds)
    session.refuse_fork()
    asked_at = session.runtime.now()
    # All ends move before the first wait, so that no lease of a set expires while another one is confirmed.
    claim_states = [move_end(session, lease, asked_at + seconds) for lease in leases]
    for claim_state in claim_states:
        await _confirm(session, claim_state, asked_at)


def move_end(session: Session, lease: LeaseBase, until: float) -> ClaimState:
    """Have a lease renewed at least ``until`` then, and return its claim. Raises `LeaseLost`."""
    with session.mutex:  # otherwise a sticky lease could pass to its next user meanwhile
        claim_state = claim_state_of(session, lease)
        _refuse_ended(claim_state, session.runtime.now())
        lease._extended_until = max(lease._extended_until, until)  # pyright: ignore[reportPrivateUsage]
        was_renewed = claim_state.is_renewed
        effects = claim_layers.extend(claim_state, session.runtime.now(), until)
    if (helper := session.renewer.helper_process) is not None:
        if was_renewed:
            helper.update(claim_state)
        else:
            helper.add(claim_state)
    session.registry.carry_out(claim_state, effects)
    return claim_state


async def _confirm(session: Session, claim_state: ClaimState, asked_at: float) -> None:
    """Wait until a renewal has succeeded that was sent at ``asked_at`` or later."""
    runtime = session.runtime
    mailbox = runtime.mailbox()
    claim_state.watchers.append(mailbox)
    try:
        while True:
            _refuse_ended(claim_state, runtime.now())
            if claim_state.validity.deadline >= claim_state.deadline_from(asked_at):
                return
            # This is repeated, since the reply to an earlier renewal puts the next one off.
            session.registry.hurry(claim_state, runtime.now())
            if await runtime.wait_signal(mailbox, asked_at + session.patience_s) is None:
                raise Unavailable(
                    f"{session.engine.capabilities.engine} did not confirm the lease on "
                    f"{claim_state.turnstile.address} in time; it is extended only if a later renewal succeeds"
                )
    finally:
        claim_state.watchers.remove(mailbox)


def _refuse_ended(claim_state: ClaimState, now: float) -> None:
    if claim_state.ended or claim_state.is_over(now) or now >= claim_state.validity.hold_until:
        raise LeaseLost(lost_message(claim_state, "it expired"))
