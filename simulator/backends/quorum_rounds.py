"""The kinds of a quorum's rounds, as steps for faults. A round is named after its script."""

from holdfast._transport.redis.script import Script
from holdfast.engines.quorum import cell_scripts, scripts
from holdfast.engines.quorum.rounds import QuorumRound

_KINDS = {
    script: f"{prefix} {name.removesuffix('_EVEN_IF_FULL')}"
    for prefix, module in (("node", scripts), ("cell", cell_scripts))
    for name, script in vars(module).items()
    if isinstance(script, Script)
}

ROUNDS = tuple(dict.fromkeys(_KINDS.values()))


def kind_of(round: QuorumRound) -> str:
    """Return the kind of step that a round is."""
    return next((_KINDS.get(body.script, "") for body in round.bodies.values()), "")
