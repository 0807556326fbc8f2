"""Keeps the waiters of a lock in the same order on all nodes. No I/O.

On a release, each node wakes its first waiter and reserves the lock for it. If the nodes choose different waiters, none
gets a majority, and the lock is idle until somebody polls. Requests that are sent at the same time reach the nodes in
different orders, so the order of arrival is not enough.

A node sorts its waiters by their scores, and equal scores by the claims' ids. It gives a new waiter the score after the
last one, so the nodes usually agree. If they do not, the waiter chooses one score and sends it to all nodes, without
waiting for a reply. No clock is involved. A wrong order costs time only, since a grant needs a majority in any case.
"""

from .lock_layout import Vote
from .rounds import Replies


class WaiterScore:
    """The score that one waiter should have on all nodes. ``chosen`` is empty until a node has reported one."""

    __slots__ = ("chosen",)

    def __init__(self) -> None:
        self.chosen = b""

    def choose(self, replies: Replies) -> bool:
        """Choose the score from the replies to a failed attempt. Return whether a node has reported another."""
        scores = {reply.split(b" ")[-1] for reply in replies if type(reply) is bytes and reply[:1] == Vote.WAIT}
        # A waiter that has missed its turn on some nodes keeps its place. If it has on all, it stays at the end.
        if scores and self.chosen not in scores:
            # Any two majorities overlap, so the highest score is behind all waiters that a majority had before.
            self.chosen = max(scores, key=float)
        return len(scores) > 1
