"""What may follow what in the life of a claim: its phases, events and effects, and the table that joins them."""

from __future__ import annotations

from enum import StrEnum, auto


class Phase(StrEnum):
    """Where a claim is in its life. From RELEASING on it has ended, and nobody may rely on it again."""

    NEW = auto()  # it has no place: not yet, or no longer, in which case its waiter enters anew
    ASKING = auto()  # an enter is under way
    QUEUED = auto()  # it has a place, and may even be admitted, but its caller does not know that yet
    QUEUED_UNSURE = auto()  # likewise, and its last renewal has failed
    HELD = auto()  # its caller knows that it is admitted
    UNSURE = auto()  # likewise, and its last renewal has failed
    RELEASING = auto()  # its holder's own leave is under way
    RELEASED = auto()  # its holder has let it go; the renewer may still owe the leave
    LOST = auto()  # it has ended under its holder
    GIVEN_UP = auto()  # it has ended before it was held
    DETACHED = auto()  # it stays in the engine, for another process or for the caller that has taken it over


class ClaimEvent(StrEnum):
    """What can happen to a claim."""

    SENT = "an enter is sent"
    PLACED = "its own request finds it in the queue"
    REFUSED = "its own request finds no place"
    RENEWED = "a renewal finds it as it was"
    GRANTED = "a renewal finds it admitted"
    NO_REPLY = "a renewal fails"
    WANTED = "others wait"
    MOVED = "it is extended, or due sooner"
    DUE = "a request is due"
    UNUSED = "a kept lease is due for release"
    TAKEN = "its caller learns of the admission"
    EXPIRED = "it expires, or the engine lacks it"
    REVOKED = "it is refuted, overstays, or is closed under running work"
    RELEASE = "its holder releases it"
    LEFT = "the engine confirms the leave"
    MISSED = "the leave finds no claim"
    DROPPED = "it is given up, orphaned or closed"
    DETACHED = "it is detached"
    TOOK_OVER = "it takes over a place, which is thereby detached"
    FORKED = "the process is a fork"


class Effect(StrEnum):
    """What the caller of an event has to do. Doing one twice does no harm."""

    FILE = "list it among the live claims, those to be left, or neither"
    SCHEDULE = "plan its next request"
    RENEW = "send a renewal"
    LEAVE = "send a leave"
    OFFER = "tell the waiter that it is admitted"
    WAKE = "have the waiter ask again"
    HOLD = "report that it is held, and give it to the second renewer"
    PROLONG = "report the renewal"
    WARN = "report that it is unsure"
    WANT = "report that others wait"
    YIELD = "ask its sticky lock whether it may go"
    END = "report the end"
    TELL = "call `on_lost`"


Effects = tuple[Effect, ...]

NEW, ASKING, QUEUED, QUEUED_UNSURE, HELD, UNSURE, RELEASING, RELEASED, LOST, GIVEN_UP, DETACHED = Phase
FILE, SCHEDULE, RENEW, LEAVE, OFFER, WAKE, HOLD, PROLONG, WARN, WANT, YIELD, END, TELL = Effect

WAITING = (ASKING, QUEUED, QUEUED_UNSURE)
HOLDING = (HELD, UNSURE)
LIVE = (*WAITING, *HOLDING)
RENEWABLE = (QUEUED, QUEUED_UNSURE, *HOLDING)
"""While a claim is ASKING, a renewal could overtake its enter, and be answered "gone"."""
OVER = (RELEASED, LOST, GIVEN_UP)

RULES: tuple[tuple[ClaimEvent, tuple[Phase, ...], Phase | None, Effects], ...] = (
    (ClaimEvent.SENT, (NEW,), ASKING, (FILE,)),
    (ClaimEvent.SENT, LIVE, None, (FILE,)),
    (ClaimEvent.PLACED, (NEW,), QUEUED, (FILE, SCHEDULE)),
    (ClaimEvent.PLACED, WAITING, QUEUED, (SCHEDULE,)),
    (ClaimEvent.PLACED, HOLDING, HELD, (SCHEDULE,)),
    # A request has crossed the claim's end and revived it in the engine, so it has to be left again.
    (ClaimEvent.PLACED, OVER, None, (FILE, SCHEDULE)),
    (ClaimEvent.REFUSED, WAITING, NEW, (FILE,)),
    (ClaimEvent.RENEWED, WAITING, QUEUED, (SCHEDULE,)),
    (ClaimEvent.RENEWED, HOLDING, HELD, (SCHEDULE, PROLONG)),
    (ClaimEvent.RENEWED, (LOST,), None, (FILE, SCHEDULE)),
    (ClaimEvent.GRANTED, WAITING, QUEUED, (SCHEDULE, OFFER)),
    (ClaimEvent.NO_REPLY, (QUEUED,), QUEUED_UNSURE, (SCHEDULE, WARN)),
    (ClaimEvent.NO_REPLY, (HELD,), UNSURE, (SCHEDULE, WARN)),
    (ClaimEvent.NO_REPLY, (ASKING, QUEUED_UNSURE, UNSURE), None, (SCHEDULE,)),
    (ClaimEvent.WANTED, LIVE, None, (WANT,)),
    (ClaimEvent.MOVED, LIVE, None, (SCHEDULE,)),
    (ClaimEvent.DUE, RENEWABLE, None, (RENEW,)),
    (ClaimEvent.DUE, OVER, None, (LEAVE,)),
    (ClaimEvent.UNUSED, HOLDING, None, (YIELD,)),
    (ClaimEvent.TAKEN, (QUEUED, HELD), HELD, (HOLD,)),
    (ClaimEvent.TAKEN, (QUEUED_UNSURE, UNSURE), UNSURE, (HOLD,)),
    (ClaimEvent.TAKEN, (NEW, ASKING, GIVEN_UP), LOST, (FILE, SCHEDULE, HOLD, END, TELL)),
    (ClaimEvent.EXPIRED, WAITING, NEW, (FILE, WAKE)),
    (ClaimEvent.EXPIRED, HOLDING, LOST, (FILE, SCHEDULE, END, TELL)),
    (ClaimEvent.REVOKED, HOLDING, LOST, (FILE, SCHEDULE, END, TELL)),
    (ClaimEvent.RELEASE, LIVE, RELEASING, (FILE,)),
    (ClaimEvent.LEFT, (RELEASING,), RELEASED, (FILE, END)),
    (ClaimEvent.LEFT, OVER, None, (FILE,)),
    (ClaimEvent.MISSED, (RELEASING,), LOST, (FILE, END, TELL)),
    (ClaimEvent.DROPPED, (NEW, *WAITING), GIVEN_UP, (FILE, SCHEDULE, END)),
    (ClaimEvent.DROPPED, (*HOLDING, RELEASING), RELEASED, (FILE, SCHEDULE, END)),
    # Ctrl-C can come between the event that ended a claim and its effects. The clean-up then drops the claim, and so
    # repeats them: FILE and SCHEDULE act on the current state, and those who hear of an END ignore a second one.
    (ClaimEvent.DROPPED, OVER, None, (FILE, SCHEDULE, END)),
    (ClaimEvent.DETACHED, (NEW, *LIVE), DETACHED, (FILE, END)),
    (ClaimEvent.TOOK_OVER, (NEW,), QUEUED, (FILE, SCHEDULE)),
    (ClaimEvent.FORKED, LIVE, LOST, ()),
)
"""Each event, the phases in which it counts, the next phase unless that stays, and the effects. Others are ignored."""
