"""A look and a listing show what a majority reports. `quorum_rig` explains the dialogues."""

from typing import Any
from unittest.mock import Mock

import pytest

from holdfast.engines.quorum import listing
from holdfast.engines.quorum.listing import list_page, look
from holdfast.engines.quorum.nodes import QuorumNodes
from holdfast.errors import Unavailable
from holdfast.model import Listed, Page, Turnstile
from tests.support.quorum_rig import arguments, play

LOCK = Turnstile("lock", "a", 1)


def decode(script: str, word: str) -> Any:
    """A look's reply is such as ``[A7,b0]``: claims with tokens, the holder in upper case. A scan's is ``5[a:h]``."""
    cursor, bracket, rest = word.encode().partition(b"[")
    if not bracket:
        return None
    items = rest[:-1].replace(b",", b" ").split()
    if script == "scan":
        return [cursor, [b"s*:lock%3A" + item for item in items]]
    return [[item[:1].lower(), item[1:], int(item.isupper()), b"", b"", 1000 * item[0], -1, 0] for item in items]


@pytest.mark.parametrize(
    ("replies", "claims"),
    [
        ("[] [] .", []),
        ("[b0,c0,A7] [A7,b0,c0] .", [("a", 7, True), ("c", 0, False), ("b", 0, False)]),
        ("[A6] [A7] [A7]", [("a", 7, True)]),
        ("[A7] [a0] [a0]", [("a", 0, False)]),
        ("[A7] [] ?", []),
        ("[A7] [] [] [] .", []),
    ],
)
def test_a_look_waits_until_no_further_reply_can_change_it(replies: str, claims: list[Any]) -> None:
    found = play(look(len(replies.split()), LOCK, b""), f"look {replies}", decode)
    assert [(view.id, view.token, view.admitted) for view in found.claims] == claims
    assert found.capacity == bool(claims)
    assert all(view.remaining_s == 0 for view in found.claims)


@pytest.mark.parametrize("replies", ["[A3] [A7] [a0]", "[A3] [A7] []", "[A3] [A7] [A8]", "[A3] [A7] [A8] [] down"])
def test_grants_whose_token_no_majority_can_have_make_no_holder(replies: str) -> None:
    assert play(look(len(replies.split()), LOCK, b""), f"look {replies}", decode).claims == ()


@pytest.mark.parametrize("replies", ["[A6] [A7] down", "[A7] [A6] ?", "[A6] [A7] Q", "[A8] [A7] [A7] down down"])
def test_a_holder_stays_listed_while_a_node_that_may_have_its_token_is_away(replies: str) -> None:
    found = play(look(len(replies.split()), LOCK, b""), f"look {replies}", decode)
    assert [(view.id, view.token) for view in found.admitted] == [("a", 7)]


def test_a_listing_scans_a_majority_to_its_end_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "PAGE", 2)
    group = QuorumNodes([Mock()] * 3)
    sent: list[Any] = []
    start = ""
    for dialogue, expected in [
        ("scan 5[a:h,aa:x] down 0[ab:w]", ()),
        ("scan 0[ac:h,b:h] - - | look [A7,b0] [A7,b0] . | look [] [] .", (Listed(LOCK, 1, 1),)),
        ("look [] [] .", ()),
    ]:
        found, start = play(list_page(group, "s*:", "a", start, lambda _: b""), dialogue, decode, sent)
        assert found == expected
    assert arguments(sent[3])[-2:] == [b"5", rb"s\*:*"]
    assert (start, group.listed, group.scans) == ("", [], {})


def test_abandoned_scans_are_forgotten_and_a_page_without_its_scan_begins_anew(monkeypatch: pytest.MonkeyPatch) -> None:
    def page(start: str, dialogue: str) -> Any:
        return play(list_page(group, "s*:", "", start, lambda _: b""), dialogue, decode)

    monkeypatch.setattr(listing, "MOST_SCANS", 1)
    group = QuorumNodes([Mock()] * 3)
    _, start = page("lock:b", "scan 5[] 5[] .")
    group.listed = ["lock:of another listing"]
    page("", "scan 5[] 5[] .")
    assert page(start, "scan 0[] down down") is Unavailable
    assert page(start, "scan 0[a:h] 0[] .") == Page((), "")
