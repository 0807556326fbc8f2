"""The pause before a retry, which grows with each failure: exponential backoff with jitter."""

type Jitter = tuple[float, float]
"""The least and the greatest factor by which chance changes a pause, so that clients do not retry together."""

SHORTER: Jitter = (0.5, 1.0)
AROUND: Jitter = (0.5, 1.5)
FULL: Jitter = (0.0, 1.0)

_MOST_STEPS = 30
"""Keeps the power from overflowing after very many failures."""


class GrowingPause:
    """A pause that begins at ``first_s``, and grows by ``factor`` with each step until it is ``longest_s``.

    It has no state. The caller counts the steps and draws the random number, so that a simulation's seed replays.
    """

    __slots__ = ("_factor", "_first_s", "_jitter", "_longest_s")

    def __init__(self, first_s: float, longest_s: float, *, factor: float = 2.0, jitter: Jitter = SHORTER) -> None:
        self._first_s = first_s
        self._longest_s = longest_s
        self._factor = factor
        self._jitter = jitter

    def plain_s(self, steps: int) -> float:
        """Return the pause after it has grown ``steps`` times, without jitter."""
        return min(self._longest_s, self._first_s * self._factor ** min(steps, _MOST_STEPS))

    def jittered_s(self, steps: int, random: float) -> float:
        """Return the pause with jitter, which may take it above ``longest_s``. ``random`` is between 0 and 1."""
        least, greatest = self._jitter
        return self.plain_s(steps) * (least + (greatest - least) * random)
