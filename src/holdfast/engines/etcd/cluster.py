"""Which etcd cluster a client has joined, and whether that cluster has forgotten what it confirmed. No I/O.

A member that is made anew without its peers founds a cluster of its own, in which every lock is free. So a client joins
only the cluster that most addresses of its URL belong to, and asks each new connection for its cluster id.
"""

from collections.abc import Callable

from ...continuity import Continuity
from .replies import ResponseHeader


class JoinedCluster:
    """The cluster behind a URL with so many ``addresses``.

    ``id`` is None until the client has joined one. Whenever the cluster is found to have forgotten, ``life`` rises and
    ``on_forgotten`` is called. ``latest`` has the highest revision and term of this life.
    """

    def __init__(self, addresses: int, continuity: Continuity) -> None:
        self.id: int | None = None
        self.life = 0
        self.latest = ResponseHeader()
        self.continuity = continuity
        self.on_forgotten: Callable[[], None] = lambda: None
        self._addresses = addresses
        # Each member's cluster id, and the turn in which it first gave it.
        self._votes: dict[int, tuple[int, int]] = {}

    def vote(self, member: int, id: int, size: int, turn: int) -> None:
        """Record that ``member`` is in the cluster ``id`` of ``size`` members, and join that one if it has won.

        ``turn`` counts how often the client has gone on to the next address.
        """
        votes = self._votes
        earlier_id, _ = votes.setdefault(member, (id, turn))
        if earlier_id != id:
            # This address has changed its cluster, so the others may have done so too, or be gone for good.
            votes = self._votes = {member: (id, turn)}
        ids = [each for each, _ in list(votes.values())]
        # A client may reach only a few addresses. They are enough if it has tried all others since, and if their
        # cluster is too large to be a stray member's.
        _, first_turn = votes[member]
        is_unopposed = set(ids) == {id} and turn - first_turn >= self._addresses
        is_large_enough = 2 * size >= self._addresses
        has_majority = 2 * ids.count(id) > self._addresses
        if id != self.id and (has_majority or (is_unopposed and is_large_enough)):
            if self.id is not None:
                self.continuity.lost("another etcd cluster has taken its place", life=repr(id), binds=True)
                self._begin_life()
            self.continuity.saw(id)
            self.id = id

    def check(self, header: ResponseHeader, before: ResponseHeader, wrote: bool) -> None:
        """Take in the header of a linearizable transaction that was sent when ``latest`` was ``before``."""
        # No revision falls, whichever member answers. One that has just caught up by a snapshot may give a read an
        # old term, but not a write. A restore starts the terms again, even if it raises the revision.
        if header.revision < before.revision or (wrote and header.term < before.term):
            self.forgot("etcd has lost its data or was restored from a snapshot")
        elif header.revision > self.latest.revision or header.term > self.latest.term:
            self.latest = header

    def forgot(self, why: str) -> None:
        """Report that the cluster has gone back to an earlier state, and begin a new life."""
        self.report_loss(why)
        self._begin_life()

    def report_loss(self, why: str) -> None:
        # As `Continuity.saw` names it, so that clients share a loss however each has noticed it.
        self.continuity.lost(why, life=repr(self.id), binds=True)

    def _begin_life(self) -> None:
        self.life += 1
        self.latest = ResponseHeader()
        self.on_forgotten()
