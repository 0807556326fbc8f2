"""Consistent hashing: algorithms that assign keys to nodes.

The docstrings of `Placement` and `HashRing` say how to implement the algorithms in another language.
"""

from . import _kernel
from ._kernel import hash_key
from .anchor import Anchor
from .base import Placement
from .bounded import BoundedLoads
from .choose import Choose
from .foreign import KafkaPartitioner, NginxRing, PymemcacheRendezvous, RedisSlots, UhashRing
from .jump import Jump
from .maglev import Maglev
from .multiprobe import MultiProbe
from .node import Node
from .presets import EnvoyRing, Ketama, envoy_maglev, envoy_ring_hash, ketama_libmemcached, ketama_twemproxy
from .registry import ALGORITHMS, from_dict, make
from .rendezvous import Rendezvous
from .ring import HashRing


def kernel() -> str:
    """Return ``"c"`` if compiled C code looks up keys, or ``"python"`` if Python does.

    The result is ``"python"`` if holdfast was installed without a C compiler. Lookups are then much slower, and
    installing the package ``xxhash`` helps.
    """
    return _kernel.NAME


__all__ = [
    "ALGORITHMS",
    "Anchor",
    "BoundedLoads",
    "Choose",
    "EnvoyRing",
    "HashRing",
    "Jump",
    "KafkaPartitioner",
    "Ketama",
    "Maglev",
    "MultiProbe",
    "NginxRing",
    "Node",
    "Placement",
    "PymemcacheRendezvous",
    "RedisSlots",
    "Rendezvous",
    "UhashRing",
    "envoy_maglev",
    "envoy_ring_hash",
    "from_dict",
    "hash_key",
    "kernel",
    "ketama_libmemcached",
    "ketama_twemproxy",
    "make",
]
