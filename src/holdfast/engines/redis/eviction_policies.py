"""Asking the primaries whether they evict keys. INFO tells that also on managed services, which forbid CONFIG."""

from typing import Any

from ..._transport.operations import as_operation
from ..._transport.redis.protocol import REFUSED, pack
from ...contract import Request
from ...errors import OutcomeUnknown, Unavailable
from .deployments import Address, ClusterAddresses, RedisDeployment
from .one_endpoint import Operation
from .slots import PRIMARIES, NodeCommand

INFO_MEMORY = pack("INFO", "memory")

NODE_SHARE = 1 / 3
"""The part of an attempt that a cluster's nodes get to answer. A silent one must leave time for a lock on another."""


def read_policies(deployment: RedisDeployment) -> Operation[dict[str, bytes]]:
    """Return the reply of each primary that answers INFO, by its address.

    Return nothing if the command is refused. If an outage is why no primary has answered, raise its error.
    """
    bodies: dict[str, object] = {deployment.where: INFO_MEMORY}
    if isinstance(deployment, ClusterAddresses):
        # All are asked now, or the refusal could first come with some later lock.
        primaries = yield from as_operation(Request[list[Address]]("look", PRIMARIES))
        bodies = {f"{host}:{port}": NodeCommand((host, port), INFO_MEMORY, NODE_SHARE) for host, port in primaries}
    replies = yield [Request[Any]("look", body) for body in bodies.values()]
    outages = [reply for reply in replies if _is_outage(reply)]
    if outages and len(outages) == len(replies):
        raise outages[0]
    return {where: reply for where, reply in zip(bodies, replies, strict=True) if type(reply) is bytes}


def _is_outage(reply: object) -> bool:
    # Proxies refuse INFO in words of their own. Of the errors that have no type of their own, only BUSY passes.
    is_refused = str(reply).startswith(REFUSED) and not str(reply).startswith(f"{REFUSED}: BUSY")
    return isinstance(reply, Unavailable | OutcomeUnknown) and not is_refused
