"""Plays the nodes of a quorum from a dialogue, and checks whom each round asks and for how long it waits.

A dialogue is a list of rounds, such as ``take G,7,0 G,6,0 . | store_token 1 1 .``. Each has its script, and then a word
for each node. The replies arrive from left to right, and the round must wait for each.

- ``-``: the node is not asked.
- ``.``: the round ends without this reply.
- ``?``: the round waits for this reply in vain.
- ``down``, ``lost``: the request was not executed, or its reply was lost.
- Any other word is a reply, with commas for its spaces.
"""

from collections.abc import Callable
from typing import Any

from holdfast._transport.redis.protocol import ScriptCall
from holdfast.engines.quorum import cell_scripts, scripts
from holdfast.engines.quorum.nodes import NOT_ASKED
from holdfast.engines.quorum.rounds import Operation
from holdfast.errors import HoldfastError, OutcomeUnknown, Unavailable

_NAMES = {id(script): name.lower() for module in (scripts, cell_scripts) for name, script in vars(module).items()}


def arguments(call: ScriptCall) -> list[bytes]:
    return call.rest.split(b"\r\n")[1::2]


def _plain(word: str) -> Any:
    if word in ("down", "lost"):
        return (Unavailable if word == "down" else OutcomeUnknown)(word)
    return int(word) if word.isdigit() else word.replace(",", " ").encode()


def play(
    operation: Operation[Any],
    dialogue: str,
    decode: Callable[[str, str], Any] = lambda script, word: None,
    sent: list[ScriptCall] | None = None,
) -> Any:
    """Return the operation's result, or the class of its error.

    ``decode`` returns the reply for a word of the test's own, or else None. ``sent`` gets the requests.
    """
    rounds = [text.split() for text in dialogue.split("|") if text.strip()]
    replies: Any = None
    while True:
        try:
            round = operation.send(replies)
        except (StopIteration, HoldfastError) as end:
            outcome = end.value if isinstance(end, StopIteration) else type(end)
            break
        script = "+".join(sorted({_NAMES[id(body.script)] for body in round.bodies.values()}))
        assert rounds, f"{script} is one round too many"
        expected, *words = rounds.pop(0)
        assert script == expected, f"{script} was sent instead of {expected}"
        assert set(round.bodies) == {node for node, word in enumerate(words) if word != "-"}, f"{script} asks others"
        if sent is not None:
            sent += round.bodies.values()
        replies = [NOT_ASKED if word == "-" else None for word in words]
        for node, word in enumerate(words):
            if word not in ("-", ".", "?"):
                assert not round.enough(replies), f"{script} does not wait for node {node}"
                reply = decode(script, word)
                replies[node] = _plain(word) if reply is None else reply
        if None in replies:
            assert round.enough(replies) == ("." in words), f"{script} ends at the wrong time"
    assert not rounds, f"{outcome} came before {rounds}"
    return outcome
