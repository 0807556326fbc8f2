"""Finding out whether one address stands for a whole cluster.

That is so with ElastiCache Serverless, and with Azure's Enterprise policy. Such an address looks like a single server,
but it refuses scripts whose keys have several hash slots. Only the first refusal shows that. From then on, the client
uses the keys of a cluster, and renews claims slot by slot.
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
"""How many slots are tried. They are spread evenly, so a node that serves a part of the slots refuses some of them."""


def adapt_keys(keys: RedisKeys, start: Callable[[], Operation[T]]) -> Operation[T]:
    """Create an operation by calling ``start``, and run it. If Redis reports a CROSSSLOT error, switch ``keys`` to the
    key names used for clusters, and run the operation again.

    This is needed for services that look like a single Redis server, but require all keys of a script
    call to be in one hash slot.
    """
    # After a CROSSSLOT error, `keys` is switched to the new names and the operation is run again. Raises `Unsupported`
    # if the server serves only some of the hash slots, as a single node of a cluster does.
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
