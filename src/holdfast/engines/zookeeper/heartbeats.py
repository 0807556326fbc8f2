"""When ZooKeeper's leader has last heard of a session, as far as the client can be sure.

The leader ends a session one timeout after that moment. Any request is a heartbeat, but only for the server that gets
it. A follower reports its heartbeats later, even that of a write which the leader has confirmed, and may die first.
Only a new connection reaches the leader's timer at once.
"""

REPORT_S = 1.0
"""How long a follower may keep a heartbeat to itself: half of the stock tickTime."""


class Heartbeats:
    """The heartbeats of one connection. Its I/O thread notes them, and any thread may ask."""

    def __init__(self, connected_at: float) -> None:
        self._latest = connected_at
        self._pause = connected_at, connected_at  # the heartbeats around the last pause of over `REPORT_S`

    def note(self, now: float) -> None:
        """Note that the server has answered a request or a ping."""
        if now - self._latest > REPORT_S:
            self._pause = self._latest, now
        self._latest = now  # last, so that a thread which sees this heartbeat also sees the pause before it

    def silence_s(self, now: float) -> float:
        """Return how long ago a pause began whose end the leader may not know of, or 0 without such a pause."""
        latest = self._latest
        if now - latest > REPORT_S:
            return now - latest
        began, ended = self._pause
        return now - began if now - ended <= REPORT_S else 0.0
