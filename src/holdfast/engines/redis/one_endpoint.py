"""Detecting a Redis cluster that hides behind a single address.

ElastiCache Serverless and Azure's Enterprise clustering policy look like a single server, but refuse scripts whose keys
are in different hash slots. After the first refusal, the client uses the key names for clusters, and renews with one
request for each slot.
"""

from collections.abc import Callable, Generator, Sequence
from typing import Any

from ..._transport.operations import unwrap
from ..._transport.redis.protocol import CrossSlot, pack
from ...contract import Request
from .keys import RedisKeys
from .slots import SLOTS

type Operation[T] = Generator[Sequence[Request[Any]], Sequence[Any], T]

PROBES = 16
"""How many evenly spread hash slots are probed. If the address leads to just one node, some probe fails."""


def adapt_keys[T](keys: RedisKeys, start: Callable[[], Operation[T]]) -> Operation[T]:
    """Run ``start()``. If it fails with CROSSSLOT, separate the slots of ``keys`` and run it again.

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
    names = [keys.last_token_in(slot) for slot in range(0, SLOTS, SLOTS // PROBES)]
    yield from all_results([Request("enter", pack("EXISTS", name)) for name in names])


def all_results[T](requests: Sequence[Request[T]]) -> Operation[Sequence[T]]:
    """Send requests together, and return their results. Raises the first error among them."""
    return [unwrap(result) for result in (yield requests)]
