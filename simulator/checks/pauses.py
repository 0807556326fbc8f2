"""Checks that the pause after a loss is as long as it has to be, and no longer.

- ``pauses``: a free lock is withheld only after a loss, and only for the asker's TTL or 15 s, whichever is less. That
  counts from when the first client noticed the loss, also for a client that notices it later.
- ``forgotten holders``: no lock has two holders, although the engine forgets. Only the holder of a longer lease is
  excused, and only if it was cut off after the loss.

A fault that delays a client excuses that client's wait, and its failure to tell the others. Nothing else is excused.

The length of a pause is allowed 3 % for drift, and at most 0.4 s for messages.
"""

from collections.abc import Sequence

from holdfast.lab.checkers import Verdict, admission
from holdfast.lab.history import Event, by_time
from holdfast.model import NEVER_S

from ..clocks import DRIFT
from ..environment import Environment
from ..network import SLOW
from .breaches import DELAYS, RECONNECT_S, Assumption, name_of

LONGEST_S = 15.0
STRETCH = 1.02 * (1 + 2 * DRIFT)
"""The promise, and how far the product's margin and the clocks may stretch it. No change of the product moves them."""

MESSAGES = 16
"""How many messages one after the other may be needed to share a loss, or to learn of it and ask again."""

FREE = "free"
"""Begins the name of a lock that only one call ever asks for."""

TTL = "ttl"
"""The text of the note with the TTL of the claims that a host makes next."""

UNANSWERED = ("Unavailable", "Interrupted")


class Pauses:
    """The judgement of one finished run."""

    def __init__(self, environment: Environment) -> None:
        self._events = by_time(environment.events)
        self._delays = [breach for breach in environment.breaches.all if breach.assumption in DELAYS]
        self._prompt_s = MESSAGES * SLOW * environment.plan.base_s
        self._retry_s = environment.plan.patience_s + RECONNECT_S
        self._losses = [event for event in self._events if event["what"] == "forgot"]
        self._asks: dict[str, Event] = {}
        self._ttls_s: dict[str, float] = {}
        ttls_s: dict[str, float] = {}
        for event in self._events:
            if event["what"] == "note" and event["text"] == TTL:
                ttls_s[event["who"]] = event["ttl_s"]
            elif event["what"] == "ask":
                self._asks[event["id"]] = event
                self._ttls_s[event["id"]] = ttls_s[event["who"]]

    def verdicts(self) -> list[Verdict]:
        return [self._check_free_locks(), self._check_holders()]

    def _check_free_locks(self) -> Verdict:
        verdict = Verdict("pauses")
        for answer in self._events:
            is_refusal = answer["what"] == "gave_up" and answer["why"] not in UNANSWERED
            if not (is_refusal or answer["what"] == "own") or not name_of(answer["key"]).startswith(FREE):
                continue
            ask = self._asks[answer["id"]]
            losses = [loss for loss in self._losses if loss["at"] <= answer["at"]]
            # No fault makes a client refuse a free lock, unless there was a loss.
            if (losses or not is_refusal) and self._is_delayed(ask["who"], ask["at"], answer["at"]):
                continue
            verdict.checked += 1
            pause_s = STRETCH * min(self._ttls_s[ask["id"]], LONGEST_S)
            over_at = max((self._known_at(loss) + pause_s + self._prompt_s for loss in losses), default=-NEVER_S)
            is_late = ask["at"] > over_at if is_refusal else answer["at"] > max(ask["at"], over_at) + self._prompt_s
            if not is_late:
                continue
            withheld = f"{ask['key']} was withheld from {ask['who']} at {answer['at']:.3f} s, although it was free"
            if not losses:
                verdict.add("no loss", f"{withheld} and nothing was lost", ask, answer)
            else:
                kind = "anew" if ask["at"] > over_at else "too long"
                verdict.add(kind, f"{withheld} and the pause ended at {over_at:.3f} s", losses[-1], ask, answer)
        return verdict

    def _known_at(self, loss: Event) -> float:
        """Return when the first client noticed ``loss`` that could tell the others, or when the next loss came."""
        for event in self._events:
            if event["what"] == "forgot" and event["life"] > loss["life"]:
                return float(event["at"])
            is_notice = event["what"] == "noticed" and event["life"] == loss["life"]
            if is_notice and self._can_tell(event, loss):
                return float(event["at"])
        return NEVER_S

    def _can_tell(self, notice: Event, loss: Event) -> bool:
        return not self._is_delayed(notice["who"], notice["at"], notice["at"] + self._prompt_s, besides=loss)

    def _is_delayed(self, host: str, since: float, until: float, besides: Event | None = None) -> bool:
        """Return whether a fault other than the loss ``besides`` may have held up ``host`` in this time."""
        for breach in self._delays:
            if breach.host not in ("", host) or (besides is not None and breach.since == besides["at"]):
                continue
            # A request that a fault has cost is repeated only after its timeout. A new process has none under way.
            felt_until = breach.over if breach.assumption is Assumption.ALIVE else breach.over + self._retry_s
            if not breach.host and since > breach.over:
                continue  # the server answers a request that is sent after its fault
            if breach.since <= until and since <= felt_until:
                return True
        return False

    def _check_holders(self) -> Verdict:
        overlaps = admission.check(self._events)
        verdict = Verdict("forgotten holders")
        verdict.checked = overlaps.checked
        for overlap in overlaps.violations:
            *earlier, later = overlap.events
            if not all(self._was_cut_off(own, later["at"]) for own in earlier):
                verdict.add(overlap.kind, overlap.text, *overlap.events)
        return verdict

    def _was_cut_off(self, own: Event, until: float) -> bool:
        """Return whether a long lease was lost, and a fault kept its holder from learning that before ``until``."""
        losses: Sequence[Event] = [loss for loss in self._losses if self._asks[own["id"]]["at"] <= loss["at"] <= until]
        if self._ttls_s[own["id"]] <= LONGEST_S or not losses:
            return False
        return self._is_delayed(own["who"], losses[0]["at"], until, besides=losses[0])
