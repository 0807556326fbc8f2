"""What a seed draws: the deployment, its clients, and what goes wrong around each failover."""

from random import Random
from typing import Literal, NamedTuple

type Trouble = Literal["none", "lags", "restarts", "is silent"]
"""What happens to a replica before the failover.

One that lags gets no more writes. One that restarts does so from an older snapshot, when its primary has just ended.
One that is silent falls silent then, and so misses the failover.
"""

type Ending = Literal["is killed", "crashes twice", "hangs", "loses the sentinels", "is replaced by command"]
"""What happens to the primary. Between two crashes it starts from an older snapshot, which its replicas then load."""

SETTLED_S = 16.0
"""A failover that comes this long after all was mended owes nothing to the one before."""


class Failover(NamedTuple):
    """One failover, and the faults before it."""

    calm_s: float
    """For how long nothing happens first."""
    troubles: tuple[Trouble, ...]
    """For each replica, including a new one, which never lags. The list may be longer than needed."""
    adds_replica: bool
    informed_sentinels: int
    """How many sentinels learn of the new replica at once. The others need up to ten seconds."""
    troubled_s: float
    """The time from the start of the lags to the primary's end."""
    ending: Ending
    strands_holder: bool
    """Whether the holder of the locks then reaches only the former primary."""
    promotes_any: bool
    """Whether the successor is chosen by priority, and not by its offset."""
    hidden_sentinels: int
    """How many sentinels no client reaches for some seconds after the primary's end. The informed ones come first."""

    @property
    def is_plain(self) -> bool:
        """Whether the primary dies among healthy replicas and sentinels."""
        are_others_healthy = set(self.troubles) == {"none"} and not self.adds_replica and not self.hidden_sentinels
        return self.ending == "is killed" and are_others_healthy


class Scene(NamedTuple):
    """What a seed has drawn."""

    seed: int
    replicas: int
    waits_for_own_writes: bool
    is_holder_strict: bool
    """Whether the client that holds locks through the failovers has the option. All others have it."""
    is_holder_late: bool
    """Whether that client first connects when the replicas lag already."""
    failovers: tuple[Failover, ...]
    detaches_laggards: bool
    """Whether the primary notices at once that a lagging replica is gone. Otherwise it counts as connected."""


def draw(seed: int) -> Scene:
    """Return a scene. Every fifth seed has only plain failovers, and only strict clients."""
    random = Random(f"{seed}:failovers")
    is_plain = seed % 5 == 0
    count = random.choice((1, 1, 2))
    return Scene(
        seed=seed,
        replicas=random.choice((2, 2, 2, 3)),
        waits_for_own_writes=random.random() < 0.5,
        is_holder_strict=is_plain or random.random() < 0.75,
        is_holder_late=random.random() < 0.3,
        failovers=tuple(_draw_failover(random, is_plain=is_plain) for _ in range(count)),
        detaches_laggards=random.random() < 0.3,
    )


def _draw_failover(random: Random, *, is_plain: bool) -> Failover:
    troubles: list[Trouble] = ["none"] if is_plain else ["none", "none", "lags", "lags", "lags", "lags", "lags"]
    endings: list[Ending] = ["is killed"]
    if not is_plain:
        troubles += random.choice(([], [], ["restarts"] * 4, ["is silent"] * 3))
        endings += "is killed", "crashes twice", "hangs", "loses the sentinels", "is replaced by command"
    return Failover(
        calm_s=SETTLED_S if is_plain else random.choice((0.0, SETTLED_S)),
        troubles=tuple(random.choices(troubles, k=4)),
        adds_replica=not is_plain and random.random() < 0.25,
        informed_sentinels=random.choice((0, 1, 2, 3)),
        troubled_s=random.choice((0.01, 1.0, 1.0, 6.0)),
        ending=random.choice(endings),
        strands_holder=random.random() < 0.5,
        promotes_any=random.random() < 0.6,
        hidden_sentinels=0 if is_plain else random.choice((0, 0, 0, 1, 2)),
    )
