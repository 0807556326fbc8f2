"""The state of a lock on a quorum, combined from the replies of its nodes."""

from types import SimpleNamespace
from typing import Any

import pytest

from holdfast.engines.quorum import listing
from holdfast.model import Page, Turnstile


def row(number: int) -> list[list[Any]]:
    """One claim that holds, as a node tells of it."""
    return [[b"me.1", number, 1, b"host:1", b"", 10, 990]]


def test_a_holders_token_is_what_a_majority_has_though_the_first_to_answer_have_another() -> None:
    talk = listing.look(5, Turnstile("lock", "x", 1), b"")
    asked = next(talk)
    heard: list[Any] = [row(3), row(3), row(2), None, None]  # a minority was given back to, and asked again
    assert not asked.enough(heard)
    heard[3:] = [row(2), row(2)]
    assert asked.enough(heard)
    with pytest.raises(StopIteration) as over:
        talk.send(heard)
    assert [claim.token for claim in over.value.value.admitted] == [2]


def test_the_holder_is_known_once_a_majority_reports_the_same_token() -> None:
    asked = next(listing.look(5, Turnstile("lock", "x", 1), b""))
    assert asked.enough([row(2), row(2), row(2), None, None])


def test_listings_that_overlap_leave_each_others_pages_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    def names(scan: Any, space: str) -> Any:
        yield "names"
        scan.names = {"lock:a", "lock:b", "lock:c"}
        scan.needed = 0

    def look(*of: Any) -> Any:
        yield "standing"
        return SimpleNamespace(claims=())

    monkeypatch.setattr(listing, "PAGE", 2)
    monkeypatch.setattr(listing, "_scan_step", names)
    monkeypatch.setattr(listing, "look", look)
    nodes: Any = SimpleNamespace(size=3, listed=[], scans={})

    def page(start: str) -> Any:
        return listing.list_page(nodes, "", "", start, lambda turnstile: b"")

    first = page("")
    assert [next(first), next(first)] == ["names", "standing"]
    other = page("lock:b")
    assert [next(other), next(first)] == ["standing", "standing"]
    for talk, expected in ((first, "lock:b"), (other, "")):
        with pytest.raises(StopIteration) as over:
            next(talk)
        assert over.value.value == Page((), expected)
