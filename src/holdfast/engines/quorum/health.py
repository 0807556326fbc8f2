"""The facts about a quorum for `holdfast doctor`: those of each Redis server, and whether its vote counts."""

import dataclasses
from contextlib import closing
from functools import partial

from ..._transport.operations import unwrap
from ..._transport.redis.connections import RedisConnection
from ..._transport.redis.protocol import CHANNELS, ErrorReply, ScriptCall, bulk, pack
from ..._transport.redis.target import RedisTarget
from ..common.facts import EngineFacts, NodeFacts, ask_each
from ..redis.health import ServerProbe, access_to, needed_commands, read_connected
from ..redis.trial import CHANNEL, OF_QUORUM, with_trial
from . import scripts
from .engine import QuorumEngine
from .node_layout import QuorumField
from .nodes import NODE_KEYS

NEEDS = (*needed_commands(CHANNEL), ("INFO",), ("CONFIG", "GET", "*append*"))
NO_KEY = f"{CHANNELS}quorum:none".encode()

# A call for measuring latency. Its last argument is invalid on purpose, so that the script returns at once.
CALL = ScriptCall(
    scripts.SCAN, 7, bulk("2") + NODE_KEYS + b"".join(map(bulk, ("0", "", "0", "holdfast doctor")))
).by_sha()


def read_facts(engine: QuorumEngine, timeout_s: float, measure_s: float) -> EngineFacts:
    each_s = measure_s / len(engine.targets)
    nodes = ask_each([(target.where, partial(_read_node, target, timeout_s, each_s)) for target in engine.targets])
    access = access_to(engine.targets, [target.where for target in engine.targets])
    return EngineFacts("quorum", nodes, least_ttl_s=engine.capabilities.min_ttl_s, access=access)


def _read_node(target: RedisTarget, timeout_s: float, measure_s: float) -> NodeFacts:
    with closing(RedisConnection(target, timeout_s)) as connection:
        facts = read_connected(connection, ServerProbe(CALL, NEEDS, timeout_s, measure_s))
        (stored,) = connection.exchange(pack("HMGET", f"{CHANNELS}quorum:node", QuorumField.RUN_ID), 1, timeout_s)
        facts = with_trial(facts, connection, key=NO_KEY, is_in_namespace=False, needs=OF_QUORUM, timeout_s=timeout_s)
    says = dict(facts.says)
    unread = dict(facts.unread)
    if type(stored) is ErrorReply:
        unread["counts"] = stored.text
    elif "run_id" in says:
        (admitted_run,) = unwrap(stored)  # the process that was last given a vote
        if admitted_run is None:
            says["counts"] = "new"
        else:
            says["counts"] = "yes" if admitted_run.decode() == says["run_id"] else "not yet"
    return dataclasses.replace(facts, says=says, unread=unread)
