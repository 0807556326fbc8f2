"""All placement algorithms, by the names that stored data and the command line use."""

from collections.abc import Iterable, Mapping
from typing import Any

from ..errors import Misuse, shown
from .anchor import Anchor
from .base import Placement
from .choose import Choose
from .data import algorithm_in
from .foreign import KafkaPartitioner, NginxRing, PymemcacheRendezvous, RedisSlots, UhashRing
from .jump import Jump
from .maglev import Maglev
from .multiprobe import MultiProbe
from .node import Node
from .presets import EnvoyRing, Ketama
from .rendezvous import Rendezvous
from .ring import HashRing

ALGORITHMS: Mapping[str, type[Placement]] = {
    made.algorithm: made
    for made in (
        HashRing, Rendezvous, Jump, Maglev, MultiProbe, Anchor, Choose,
        Ketama, EnvoyRing, NginxRing, UhashRing, PymemcacheRendezvous, KafkaPartitioner, RedisSlots,
    )
}  # fmt: skip


def make(algorithm: str, nodes: Iterable[str] | Mapping[str, float | Node] = (), **options: Any) -> Placement:
    """Create a `Placement` over ``nodes`` by the name of its algorithm, such as "ring" or "maglev".

    ``options`` may contain ``hash`` and the algorithm's own options. Raises `Misuse` for an unknown algorithm or
    option, and `Unsupported` for features that the algorithm lacks.
    """
    made = _algorithm_named(algorithm)
    if unknown := options.keys() - {"hash", *made.options}:
        known = ", ".join(("hash", *made.options))
        raise Misuse(f"the algorithm {algorithm} has no option {', '.join(sorted(unknown))}; it has {known}")
    return made(nodes, **options)


def from_dict(data: Mapping[str, Any]) -> Placement:
    """Rebuild a `Placement` from what its ``to_dict`` returned."""
    return _algorithm_named(algorithm_in(data)).from_dict(data)


def _algorithm_named(algorithm: object) -> type[Placement]:
    made = ALGORITHMS.get(algorithm) if isinstance(algorithm, str) else None
    if made is None:
        raise Misuse(f"no algorithm is called {shown(algorithm)}; known: {', '.join(ALGORITHMS)}")
    return made
