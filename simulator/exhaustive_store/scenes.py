"""The scenes that are searched: one key, three or four nodes, and up to two clients beside the maintenance.

The search of a scene is complete within these bounds:

- Any request of a client that its round no longer waits for arrives at any later time, or never. One scene lets a round
  time out.
- A round reaches the nodes in the order of their names, with anything in between. A client's round may pass over any
  node.
- The first actor is paused once or twice, for any time. Nothing happens during an operation of a *quick* client.
- A purge that another one stops is not tried again, and no bookmark is kept.
- An operation gives up after six rounds. In most scenes with a purge, the slow client cannot reach one of the nodes.
"""

from holdfast.store.data.fill_progress import SIFTING

from .actors import Actor
from .programs import (
    LATER_MS,
    Program,
    at_step,
    calls,
    compare,
    empty,
    fill,
    in_turn,
    load_map,
    lose,
    move,
    purge,
    restart,
)
from .search import VALUE, Scene


def slow(*verbs: str, cut_off: str = "") -> Actor:
    return Actor("slow", calls(*verbs), cut_off=cut_off)


def quick(*verbs: str, cut_off: str = "") -> Actor:
    """Return a client whose clock is behind, so that its counters are lower than all others."""
    return Actor("quick", calls(*verbs), -LATER_MS, is_quick=True, cut_off=cut_off)


def keeper(*programs: Program) -> Actor:
    return Actor("keeper", in_turn(*programs), LATER_MS)


def other(*programs: Program) -> Actor:
    return keeper(*programs)._replace(name="other")


_PURGE, _LOSS, _MOVE = purge(), in_turn(lose("a"), fill("a")), move("bcd")
_RESTART = in_turn(restart("a"), fill("a"))
_COPIED = SIFTING + 3
"""The step of a fill that has gone through both its sources."""
_INFORMED = quick()._replace(program=in_turn(load_map, calls("set")), cut_off="c")

QUICK = {
    "the replicas differ": Scene("vtt", (keeper(_PURGE),)),
    "an expiry, and a write after the purge": Scene("vvv", (quick("expire", "set"), keeper(_PURGE))),
    "a late write after a purge and a loss": Scene("---", (quick("set", "delete"), keeper(_PURGE, _LOSS))),
    "two nodes are left out": Scene("vtt", (other(purge("b")), keeper(purge("a")))),
    "a second loss during a fill": Scene("vv-", (keeper(_LOSS), other(lose("a")))),
    "two fills": Scene("vv-", (keeper(_LOSS), other(fill("a")))),
    "a fill beside a purge": Scene("ttt", (keeper(_LOSS), other(_PURGE))),
    "an old snapshot after a purge": Scene("ttt", (keeper(_PURGE, restart("a", VALUE), fill("a")),)),
    "a fill goes on after a restart": Scene("vtt", (keeper(_RESTART), other(fill("a"))), pauses=1),
    "a node is left out during its fill": Scene(
        "vvv", (other(_RESTART), keeper(at_step("a", _COPIED, calls("expire"), purge("a"), fill("a")))), pauses=1
    ),
    "a move beside a purge": Scene("ttt", (keeper(_MOVE), other(_PURGE))),
}

DEEP = {
    "a read beside a purge": Scene("vtt", (slow("get"), keeper(compare, _PURGE))),
    "a deletion that one node has": Scene("t--", (slow("get", cut_off="c"), quick("set"), keeper(_PURGE)), pauses=1),
    "a slow read, and a write": Scene("ttt", (slow("get", cut_off="c"), quick("set"), keeper(_PURGE))),
    "a write with a timeout": Scene("ttt", (slow("set", cut_off="c"), keeper(_PURGE)), timeouts=1, pauses=1),
    "a conditional write": Scene("ttt", (slow("add", cut_off="c"), keeper(_PURGE))),
    "a conditional write to other nodes": Scene("ttt", (slow("add", cut_off="a"), keeper(_PURGE))),
    "a slow conditional write, and a write": Scene("---", (slow("add", cut_off="c"), quick("set"), keeper(_PURGE))),
    "a slow write, read and deleted": Scene(
        "---", (slow("set", cut_off="c"), quick("get", "delete"), keeper(_PURGE)), pauses=1
    ),
    "a comparison beside a purge": Scene("vtt", (other(compare), keeper(compare, _PURGE)), pauses=1),
    "two purges": Scene("ttt", (other(_PURGE), keeper(_PURGE)), pauses=2),
    "a node is left out": Scene("vtt", (slow("get"), keeper(purge("a"), fill("a"))), pauses=1),
    "a node is left out while it is compared": Scene("vtt", (other(compare), keeper(purge("a"))), pauses=1),
    "a write beside a loss": Scene("vvv", (slow("set"), keeper(_LOSS)), pauses=1),
    "an earlier release empties a node": Scene("vv-", (keeper(_LOSS), other(empty("a"), fill("a"))), pauses=1),
    "a write beside a restart": Scene("vvv", (slow("set"), keeper(_RESTART)), pauses=1),
    "a fill goes on beside a write": Scene("vv-", (keeper(_LOSS), other(fill("a")), quick("set")), pauses=1),
    "a late deletion of a fill": Scene(
        "---",
        (keeper(restart("a", VALUE), fill("a")), other(at_step("a", SIFTING, fill("a"), calls("set")))),
        pauses=1,
    ),
    "an old snapshot during a fill": Scene("---", (keeper(_LOSS), other(restart("a", VALUE), fill("a"))), pauses=2),
    "a conditional write beside a loss": Scene(
        "---", (slow("add", cut_off="c"), quick("add"), keeper(_LOSS)), pauses=1
    ),
    "a slow write, a purge and a move": Scene(
        "---",
        (slow("set", cut_off="c"), quick("get", "delete", cut_off="c"), keeper(move("bcd", compare, _PURGE))),
        pauses=1,
    ),
    "a write beside a move": Scene("vvv", (slow("set"), keeper(_MOVE)), pauses=1),
    "a slow read, a purge and a move": Scene(
        "vtt", (slow("get", cut_off="c"), keeper(compare, _PURGE, _MOVE)), pauses=1
    ),
    "a fill beside a move": Scene("vvv", (other(load_map, lose("b"), fill("b")), keeper(_MOVE), _INFORMED), pauses=1),
}

SCENES = QUICK | DEEP
