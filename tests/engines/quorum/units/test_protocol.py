"""The rounds of a lock's operations for each kind of replies. `quorum_rig` explains the dialogues."""

from typing import Any

import pytest

from holdfast.continuity import LONGEST_RECOVERY_DELAY_S
from holdfast.contract import LongLeasesLost
from holdfast.engines.quorum import engine
from holdfast.engines.quorum.engine import QuorumEngine
from holdfast.engines.quorum.nodes import QuorumNodes
from holdfast.engines.quorum.protocol import POLL_S, SPLIT_S, check_in_s
from holdfast.engines.quorum.rounds import SITTING_OUT
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.model import Claim, ClaimStatus, State, Turnstile
from tests.support.quorum_rig import arguments, play

LOCK = Turnstile("lock", "x", 1)
HOLDS = ClaimStatus(State.ADMITTED, 7)
LOST = ClaimStatus(State.GONE)
GRANT = "take G,7,0 G,7,0 ."
REFUSAL = "take W,9000,0,1 W,9000,0,1 ."
RESTORE = "renew H,7,0 -,1,0 -,0,0"


class Client:
    """An engine without a link, which has announced its TTL."""

    def __init__(self) -> None:
        self.engine = QuorumEngine("redis+quorum://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3")
        self.nodes = QuorumNodes(self.engine.targets, random=lambda: 0.5)
        self.nodes.announced_ms = 60_000
        self.sent: list[Any] = []

    def call(self, request: Any, dialogue: str) -> Any:
        empty = [0, 0, 0, b"", 0]
        return play(
            request.body.start(self.nodes), dialogue, lambda _, word: empty if word == "empty" else None, self.sent
        )

    def enter(self, dialogue: str, id: str = "a", *, nowait: bool = False, ttl_s: float = 10) -> Any:
        return self.call(self.engine.enter(LOCK, Claim(id, 1, ttl_s, "inbox"), nowait), dialogue)

    def renew(self, dialogue: str, id: str = "a", *, inbox: str = "inbox", ttl_s: float = 10) -> Any:
        (request,) = self.engine.renew([(LOCK, Claim(id, 1, ttl_s, inbox))])
        found = self.call(request, dialogue)
        return found[id] if isinstance(found, dict) else found


@pytest.mark.parametrize(
    ("dialogue", "outcome"),
    [
        (GRANT, HOLDS),
        ("take G,7,0 down H,7,1", HOLDS._replace(wanted=True)),
        ("take G,6,0 G,7,0 . | store_token 1 1 .", HOLDS),
        ("take G,6,0 G,7,0 . | store_token 0 1 1", HOLDS),
        ("take G,6,0 G,7,0 . | store_token 0 0 . | undo 1 1 .", ClaimStatus(State.BUSY)),
        ("take G,7,0 W,9,0 lost | undo 1 - .", ClaimStatus(State.BUSY)),
        ("take down W,9,0 B", ClaimStatus(State.BUSY)),
        ("take B B . | undo - - .", ClaimStatus(State.TOMBSTONED)),
        ("take G,7,0 Q down | undo 1 - -", Unavailable),
        ("take down down . | undo - - .", OutcomeUnknown),
        ("take W,9,0 down lost | undo - - .", OutcomeUnknown),
    ],
)
def test_a_try_needs_a_majority_for_its_token_and_undoes_all_else(dialogue: str, outcome: Any) -> None:
    assert Client().enter(dialogue, nowait=True) == outcome


def test_a_waiter_keeps_its_score_while_a_node_has_it_and_tells_all_if_they_differ() -> None:
    client = Client()
    for first, second, chosen in [(9, 10, b"10"), (10, 12, b"10"), (13, 14, b"14")]:
        status = client.enter(f"take W,9,0,{first} W,9,0,{second} . | undo . . .", nowait=first > 9)
        assert (status.state, arguments(client.sent[-1])[-1]) == (State.WAITING, chosen)
    assert client.renew("take B B . | undo - - .") == LOST
    assert client.renew("renew -,0,0 -,0,0 .") == LOST


@pytest.mark.parametrize(
    ("replies", "pause_s"),
    [
        ([b"W 9000 0 1", b"G 7 0", None], SPLIT_S / 2),
        ([b"W 9000 3 1", b"G 7 0", None], SPLIT_S / 2),
        ([b"W 100 2 1", b"W 200 1 1", None], 0.1 + 3 * SPLIT_S / 2),
        ([b"W 9000 2 1"] * 3, 3 * POLL_S),
    ],
)
def test_a_waiter_tries_again_when_a_majority_is_free_or_its_poll_is_due(replies: Any, pause_s: float) -> None:
    assert check_in_s(replies, lambda: 0.5) == pytest.approx(pause_s)


@pytest.mark.parametrize(
    ("replies", "outcome"),
    [
        ("1 1 .", True),
        ("0 0 .", False),
        ("1 0 ?", True),
        ("down 0 0", False),
        ("1 Q down", Unavailable),
        ("down down .", OutcomeUnknown),
    ],
)
def test_a_release_fails_only_if_a_majority_lacks_the_claim(replies: str, outcome: Any) -> None:
    client = Client()
    assert client.call(client.engine.leave(LOCK, "a", False), f"leave {replies}") == outcome


@pytest.mark.parametrize(
    ("dialogue", "outcome", "is_strict"),
    [
        ("renew H,7,0 H,7,1 .", HOLDS._replace(wanted=True), None),
        ("renew H,8,0 H,7,0 H,7,0", HOLDS, None),
        ("renew -,0,0 H,7,0 H,7,0", HOLDS, None),
        ("renew H,6,0 H,7,0 H,7,0 | regrant . - -", HOLDS, False),
        ("renew W,9,0 H,7,0 H,7,0 | regrant . - -", HOLDS, False),
        ("renew H,7,0 -,1,0 H,6,0 | regrant - 1 .", HOLDS, True),
        ("renew H,7,0 -,1,0 H,8,0 | regrant - 0 -", LOST, True),
        (f"{RESTORE} | regrant - lost -", Unavailable, True),
        ("renew H,7,0 -,0,0 ?", Unavailable, None),
        ("renew H,8,0 -,0,0 ?", LOST, None),
        ("renew H,8,0 -,1,0 -,1,0", LOST, None),
        ("renew -,1,0 -,1,0 .", LOST, None),
        ("renew down down .", OutcomeUnknown, None),
        ("renew H,7,0 -,1,0 -,1,0 -,0,0 . | regrant - 1 0 - -", Unavailable, True),
    ],
)
def test_a_renewal_restores_only_a_token_that_a_node_still_has(
    dialogue: str, outcome: Any, is_strict: bool | None
) -> None:
    client = Client()
    client.enter(GRANT)
    client.nodes.size = len(dialogue.partition("|")[0].split()) - 1
    assert client.renew(dialogue) == outcome
    if is_strict is not None:
        assert arguments(client.sent[-1])[-2:] == [b"7", b"%d" % is_strict]


@pytest.mark.parametrize("end", ["released", "withdrawn", "gone", "detached", "displaced"])
def test_a_claim_that_has_ended_is_not_restored(end: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine, "MOST_TOKENS", 2)
    client = Client()
    client.enter(GRANT, "kept")
    client.enter(f"{REFUSAL} | undo - - ." if end == "withdrawn" else GRANT)
    client.renew("renew H,7,0 H,7,0 .", "kept")
    (planned,) = client.engine.renew([(LOCK, Claim("a", 1, 10, "inbox"))])
    if end == "gone":
        client.renew("renew -,0,0 -,0,0 .")
    elif end == "detached":
        client.renew("renew H,7,0 H,7,0 .", inbox="")
    elif end == "displaced":
        client.enter(GRANT, "new")
    else:
        client.call(client.engine.leave(LOCK, "a", False), "leave 1 1 .")
    assert client.call(planned, RESTORE) == {"a": LOST}
    assert client.renew(f"{RESTORE} | regrant - 1 -", "kept") == HOLDS


def test_a_longer_ttl_is_announced_until_a_majority_has_it() -> None:
    client = Client()
    assert client.enter("announce 1 down down", ttl_s=90) is Unavailable
    assert client.enter(f"announce 1 1 . | {GRANT}", ttl_s=90) == client.enter(GRANT, ttl_s=90) == HOLDS


@pytest.mark.parametrize(
    ("ttl_s", "states", "outcome"),
    [
        (LONGEST_RECOVERY_DELAY_S, "", OutcomeUnknown),
        (60, "state empty empty down", LOST),
        (60, "state empty down down", OutcomeUnknown),
    ],
)
def test_only_a_long_lease_is_lost_with_the_data_of_a_majority(ttl_s: float, states: str, outcome: Any) -> None:
    client = Client()
    client.nodes.late_reply(SITTING_OUT)
    assert client.renew(f"renew Q Q . | {states}", ttl_s=ttl_s) == outcome
    if states:
        assert client.call(client.engine.look(LOCK), f"look Q Q down | {states}") is (
            LongLeasesLost if outcome == LOST else Unavailable
        )
