"""Detecting a Redis cluster that hides behind a single address.

Examples are ElastiCache Serverless and Azure's Enterprise clustering policy. Such a service looks like a single server,
but it refuses scripts whose keys are in different hash slots. The client finds out only at the first refusal. From then
on, it uses the key names meant for clusters, and renews its locks with one request per hash slot.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Any, TypeVar

from ...contract import Request
from .keys import RedisKeys
from .protocol import CrossSlot, pack
from .replies import same
from .slots import SLOTS

T = TypeVar("T")
Operation = Generator[Sequence[Request[Any]], Sequence[Any], T]

PROBES = 16
"""How many hash slots to test, to check that one Redis address gives access to a whole cluster.

The tested slots are spread evenly. If the address leads to just one node, some test therefore hits a slot
that the node does not serve.
"""


def adapt_keys(keys: RedisKeys, start: Callable[[], Operation[T]]) -> Operation[T]:
    """Run the Redis operation ``start()``, and repeat it with different key names if it fails with CROSSSLOT.

    That error reveals a cluster behind what looked like a single server. The name builder ``keys`` is then changed
    to put all keys of a request in one hash slot.

    Raises `Unsupported` if the server serves only some of the hash slots.
    """
    names = keys.of_turnstile
    try:
        return (yield from start())
    except CrossSlot:
        if names is keys.of_turnstile:
            if keys.by_slot:
                raise
            yield from _check_all_slots(keys)
            keys.separate_slots()
    return (yield from start())


def _check_all_slots(keys: RedisKeys) -> Operation[None]:
    """Check that the Redis endpoint serves the whole cluster, by probing keys in a sample of hash slots. Raise
    `Unsupported` if it refuses any of them.
    """
    names = [keys.last_token_in(slot) for slot in range(0, SLOTS, SLOTS // PROBES)]
    for reply in (yield [Request("enter", pack("EXISTS", name), same) for name in names]):
        if isinstance(reply, Exception):
            raise reply
