"""What has become of a client's requests for one lock. By this, callers inside tell a busy lock from an outage."""

from ...errors import Unavailable
from ...model import NEVER_S
from ..claim_state import ClaimState


class Answers:
    """The outcome of the last requests that the callers of one local queue have sent."""

    def __init__(self) -> None:
        self.taken_at = -NEVER_S
        """The lock was certainly taken or held back at this time, or at some time since."""
        self.answered_at = -NEVER_S
        self.failure: Unavailable | None = None
        """The error of the last request, if that has failed."""
        self.has_lost_patience = False
        """Whether a request has failed since the last answer, although no caller's timeout cut it short."""
        self.checked: ClaimState | None = None
        """The waiting claim that the renewer was last asked to check, to show that the lock is still taken."""
        self.checked_at = -NEVER_S
        self._asked_at = NEVER_S  # when the first request since the last answer was sent

    def note_request(self, sent: float) -> None:
        self._asked_at = min(self._asked_at, sent)

    def note_answer(self, now: float, taken_at: float) -> None:
        self.taken_at = max(self.taken_at, taken_at)
        self.answered_at = max(self.answered_at, now)
        self.failure = None
        self.has_lost_patience = False
        self._asked_at = NEVER_S

    def note_failure(self, sent: float, error: Unavailable, *, was_cut_short: bool) -> None:
        if not was_cut_short:
            self.has_lost_patience = True
        if self._asked_at == NEVER_S:  # ``sent`` may be long before the outage, if the claim has waited since
            self.note_request(sent)
        self.failure = error

    def note_departure(self, claim_state: ClaimState, now: float) -> None:
        """Take in that a caller with a turn has left. If it has polled, it keeps nobody out any longer."""
        self.taken_at = min(self.taken_at, now)
        self.read_renewal(claim_state)

    def read_renewal(self, claim_state: ClaimState | None) -> None:
        """Take in the last answer that has shown this claim waiting. The renewer tells nobody of such an answer."""
        if claim_state is not None and (waited_at := claim_state.footprint.waited_at) > self.taken_at:
            self.note_answer(waited_at, taken_at=waited_at)

    def follow(self, claim_state: ClaimState, now: float) -> None:
        """Take in how the regular renewals of a waiting claim have fared."""
        self.read_renewal(claim_state)
        if claim_state.unsure:
            self.checked = claim_state
            self.note_request(now)

    @property
    def silent_since(self) -> float:
        """Since when an answer is missing. This is `NEVER_S` if no request was sent after the last answer."""
        return max(self.answered_at, self._asked_at)
