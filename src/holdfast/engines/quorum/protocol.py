"""The algorithm by which a majority of independent Redis servers grants a lock and agrees on its fencing token.

This is the client's side, as operations of `rounds`. The servers run `scripts`.

Each server keeps a counter for the lock. When it grants the lock, it increments the counter and returns the result. If
a majority returns the same number, and no server returns a higher one, that number is the token. Otherwise the client
writes the highest number back to the servers. That number becomes the token once a majority confirms it. A server
confirms only while this attempt still holds the lock on that server, and only if that does not lower its number.

A client always considers its lease over before the servers do. It counts from before it sent the request, and
subtracts the clock drift.

Each holder gets a higher token than the previous one. The proof:

1. Suppose client A holds the lock with token t. Then A had the lock on a majority M of the servers while
their counters were at least t.
2. No server ever lowers its counter.
3. Suppose client B holds the lock later, with token u. Then a majority N granted B the lock, each server at a moment
when it had no other holder.
4. M and N share a server n. A server has one holder at a time, so either A or B had the lock on n first.
5. B cannot have been first. Its lease on n, and so its hold on the lock, would have ended before A's began.
But B is the later holder.
6. So A was first, and the counter of n was at least t when n granted the lock to B. Then n returned at least t + 1. And
u is the highest number returned, so u > t.

A renewal needs a majority of servers that have the holder's token. If a server no longer has the lock, the client asks
it to grant the lock again with the same token. The server agrees only if it has issued no higher token.

So a renewal cannot succeed if another client held the lock in between. That client got a higher token from a majority,
and any two majorities overlap.

A server that loses its data forgets its leases, and its counters go back. The proof would then no longer
hold, so two more rules apply:

* The server gets no vote until every lease that it may have forgotten has expired. From the moment that the loss is
noticed, it waits for the longest TTL that any client has used. That TTL is known, because a client stores each new
maximum on a majority of the servers before using it. Only if so many servers wait that the others are no majority,
their wait is cut short, and longer leases are lost: see `readmission`.
* The server's counters then restart above every token issued so far. To find the highest token, the client asks a
majority of the other servers. Each token was stored on a majority too, so at least one of them knows it.

``tests/engines/quorum/test_protocol.py`` runs this code under all orders of events, and shows that each rule is needed.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Protocol

from ...errors import OutcomeUnknown, Unavailable
from ...model import ClaimStatus, State
from .lock_layout import Vote
from .node_layout import QuorumAck, QuorumFlag
from .order import WaiterScore
from .rounds import (
    Operation,
    QuorumRound,
    Replies,
    acks_are_decided,
    answered_by,
    answers_are_decided,
    at_once,
    check_majority,
    count_acks,
    count_answers,
    count_missing,
    everywhere,
    is_answer,
    majority,
    majority_error,
    parts,
)

SPLIT_S = 0.03
"""The longest random delay after a split vote, in which no client got a majority."""

POLL_S = 0.25
"""About how often the first waiter tries again, in case a signal was lost. Those behind it do so less often."""


class ClaimRequests(Protocol):
    """The requests for one attempt of a claim."""

    @property
    def take(self) -> Any:
        """The request that asks a node for the lock. The reply is a `Vote`."""
        ...

    def undo(self, score: bytes) -> Any:
        """Return the request that releases what this attempt acquired, unless a later one or a renewal relies on it.

        It also gives the waiter ``score``, unless that is empty.
        """
        ...

    def store_token(self, number: int) -> Any:
        """Return the request that sets the token. The reply is 1, or 0 if the node refuses."""
        ...


def granted(replies: Replies) -> dict[int, int]:
    """Return, by node, the tokens in the replies that grant the lock."""
    found: dict[int, int] = {}
    for node, reply in enumerate(replies):
        if type(reply) is bytes and reply[:1] in (Vote.GRANTED, Vote.HELD):
            found[node] = int(reply[2:].split(b" ")[0])
    return found


def agreed(numbers: Iterable[int], size: int) -> int | None:
    """Return the highest number if a majority gave it, else None: of three, [7, 7, 6] gives 7 and [7, 6, 6] None."""
    numbers = list(numbers)
    highest = max(numbers, default=0)
    return highest if numbers.count(highest) >= majority(size) else None


def is_decided(replies: Replies) -> bool:
    """Return whether enough servers have replied to know if a majority has granted the lock."""
    needed = majority(len(replies))
    grants = len(granted(replies))
    if grants >= needed:
        return True
    has_failed = grants + count_missing(replies) < needed
    # A failed attempt still has to tell a lock that is held from a quorum that cannot be reached.
    return has_failed and answers_are_decided(replies)


def take(
    size: int, requests: ClaimRequests, score: WaiterScore | None, random: Callable[[], float]
) -> Operation[ClaimStatus]:
    """Try once to acquire a lock on a majority.

    A failed attempt is undone on the nodes that granted it or still may. A claim that waits has a ``score``, and its
    status then says when to try again.
    """
    replies = yield QuorumRound(everywhere(size, requests.take), is_decided)
    numbers = granted(replies)
    answered = count_answers(replies)
    if len(numbers) >= majority(size):
        token = agreed(numbers.values(), size)
        if token is None:
            token = yield from write_back(size, requests, max(numbers.values()))
        if token is not None:
            wanted = any(replies[node][-1:] == QuorumFlag.YES for node in numbers)
            return ClaimStatus(State.ADMITTED, token, wanted)
        replies = [None if node in numbers else reply for node, reply in enumerate(replies)]
    # A node that has not replied may still grant the lock, so it gets the undo too. If that is lost, the grant only
    # keeps others waiting until it expires.
    doubtful = [node for node, reply in enumerate(replies) if reply is None or node in numbers]
    doubtful += [node for node, reply in enumerate(replies) if isinstance(reply, OutcomeUnknown)]
    if score is not None and score.choose(replies):
        doubtful = list(range(size))  # the undo also brings the nodes' queues into one order
    if doubtful:
        undo = requests.undo(b"" if score is None else score.chosen)
        sure = [node for node in doubtful if node in numbers]
        yield QuorumRound(dict.fromkeys(doubtful, undo), answered_by(sure))
    if sum(reply == Vote.TOMBSTONED for reply in replies) > size - majority(size):
        return ClaimStatus(State.TOMBSTONED)
    if answered < majority(size):
        raise majority_error("enter", replies)
    if score is None:
        return ClaimStatus(State.BUSY)
    return ClaimStatus(State.WAITING, check_in_s=check_in_s(replies, random))


def write_back(size: int, requests: ClaimRequests, highest: int) -> Operation[int | None]:
    """Make all nodes store the token ``highest``. Return it if a majority has, or else None."""
    replies = yield QuorumRound(everywhere(size, requests.store_token(highest)), acks_are_decided)
    return highest if count_acks(replies) >= majority(size) else None


def check_in_s(replies: Replies, random: Callable[[], float]) -> float:
    """Return how long a waiter should pause, given the replies to its last attempt."""
    size = len(replies)
    left_s = [0.0] * (size - count_answers(replies))  # for how long each node keeps the lock for another
    place = 0
    for reply in replies:
        if type(reply) is bytes and reply[:1] == Vote.WAIT:
            _, left_ms, at, _ = reply.split(b" ")
            left_s.append(int(left_ms) / 1000)
            place = max(place, int(at))
        elif is_answer(reply):
            left_s.append(0.0)
    free_in_s = sorted(left_s)[majority(size) - 1]
    if free_in_s <= 0:
        # The vote was split. A random delay keeps the clients from colliding again.
        return random() * SPLIT_S
    return min(free_in_s + random() * SPLIT_S * (1 + place), POLL_S * (1 + place) * (0.5 + random()))


def leave(size: int, body: Any) -> Operation[bool]:
    """Send the release ``body`` to all nodes. Return False if a majority did not have the claim."""

    def enough(replies: Replies) -> bool:
        there, gone = (sum(reply == outcome for reply in replies) for outcome in (QuorumAck.YES, QuorumAck.NO))
        if max(there, gone) >= majority(size):
            return True
        return count_answers(replies) + count_missing(replies) < majority(size)

    replies = yield QuorumRound(everywhere(size, body), enough)
    check_majority("leave", replies)
    gone: int = sum(reply == QuorumAck.NO for reply in replies)
    return gone < majority(size)


class RestoredClaim(Protocol):
    """An admitted claim that a renewal can restore on the nodes that have lost it."""

    def regrant(self, token: int, strict: bool) -> Any:
        """Build the request that restores the claim. A node refuses if it has issued a higher token.

        A node that has lost its data knows only an upper bound for its earlier tokens. With ``strict``, it also refuses
        if that bound is higher.
        """
        ...


def renew(size: int, body: Any, claims: Sequence[tuple[str, RestoredClaim, int]]) -> Operation[dict[str, ClaimStatus]]:
    """Send the renewal ``body`` to all nodes. Return the status by claim id, without those that are unclear.

    Each of ``claims`` is (id, its requests, its token or 0 if unknown).
    """

    def enough(replies: Replies) -> bool:
        if count_answers(replies) < majority(size):
            return answers_are_decided(replies)
        return all(_is_settled(_votes(replies, at)) for at in range(len(claims)))

    replies = yield QuorumRound(everywhere(size, body), enough)
    check_majority("renew", replies)
    found: dict[str, ClaimStatus] = {}
    for at, (id, claim, token) in enumerate(claims):
        status = yield from _renewed(_votes(replies, at), claim, token)
        if status is not None:
            found[id] = status
    if not found:
        raise Unavailable(
            "too few nodes answered the renewal request to tell whether this client still holds the lease"
        )
    return found


def _votes(replies: Replies, at: int) -> list[Any]:
    """Return each node's three words about the claim number ``at`` of a renewal, or else the node's failure."""
    return [reply.split(b" ")[3 * at : 3 * at + 3] if is_answer(reply) else reply for reply in replies]


def _held(votes: Replies) -> dict[int, int]:
    """Return, by node, the claim's token where it holds the lock."""
    return {node: int(parts(vote)[1]) for node, vote in enumerate(votes) if parts(vote)[:1] == [Vote.HELD]}


def _is_settled(votes: Replies) -> bool:
    """Return whether enough nodes have replied to judge the lease."""
    size = len(votes)
    numbers = _held(votes)
    if _common(numbers, size):
        return True
    return len(numbers) + count_missing(votes) < majority(size) or None not in votes


def _common(numbers: Mapping[int, int], size: int) -> int:
    """Return the token that a majority has, or 0."""
    # A minority's token may come from a delayed request that arrived after other clients had held the lock.
    counts = Counter(numbers.values())
    return next((number for number, count in counts.items() if count >= majority(size)), 0)


def _renewed(votes: Replies, claim: RestoredClaim, token: int) -> Operation[ClaimStatus | None]:
    """Return the lease's status, or None if too few nodes answered. Restore it on the nodes that lack it.

    A node that refused the claim when a majority granted it still has it as a waiter. Even so, a claim without a
    majority is GONE. If it were WAITING, its client would keep it, and might trust the earlier signal of its admission.
    """
    size = len(votes)
    numbers = _held(votes)
    # On these nodes the lock is free, or the claim only waits.
    free = [Vote.UNKNOWN, QuorumFlag.YES]
    lacking = [node for node, vote in enumerate(votes) if parts(vote)[:2] == free or parts(vote)[:1] == [Vote.WAIT]]
    wanted = any(votes[node][2] == QuorumFlag.YES for node in numbers)
    if common := _common(numbers, size):
        behind = [node for node, number in numbers.items() if number < common]
        if lacking or behind:
            # Nobody else can hold the lock while a majority has this claim, so it is safe to repair the others.
            yield QuorumRound(dict.fromkeys(lacking + behind, claim.regrant(common, strict=False)), at_once)
        return ClaimStatus(State.ADMITTED, common, wanted)
    return (yield from _restored(votes, lacking, claim, token, wanted=wanted))


def _restored(
    votes: Replies, lacking: list[int], claim: RestoredClaim, token: int, *, wanted: bool
) -> Operation[ClaimStatus | None]:
    """Try to get a majority for a claim that only a minority has. Return its status, or None if that is unclear."""
    size = len(votes)
    numbers = _held(votes)
    unknown = size - count_answers(votes)
    same = [node for node, number in numbers.items() if number == token]
    if same:
        spare = lacking + [node for node, number in numbers.items() if number < token]
        # A node refuses if it has issued a higher token. So this fails if another client has held the lock since.
        if len(same) + len(spare) >= majority(size):

            def enough(acks: Replies) -> bool:
                return len(same) + count_acks(acks) >= majority(size) or not count_missing(acks)

            acks = yield QuorumRound(dict.fromkeys(spare, claim.regrant(token, strict=True)), enough)
            if len(same) + count_acks(acks) >= majority(size):
                return ClaimStatus(State.ADMITTED, token, wanted)
            unknown += sum(not is_answer(acks[node]) for node in spare)
            same += [node for node in spare if acks[node] == QuorumAck.YES]
    # Without a token, as for an attached lease, any of theirs may be the one that the silent nodes have too.
    most = len(same) if token else max(Counter(numbers.values()).values(), default=0)
    return ClaimStatus(State.GONE) if most + unknown < majority(size) else None
