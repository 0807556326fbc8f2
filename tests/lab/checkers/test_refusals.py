"""A cell may refuse a writer only because of an opening that has taken effect, on every engine."""

import pytest

from holdfast.lab.checkers import linearizable
from tests.support.histories import story

IMPOSSIBLE = {
    "a put is refused while the next opening is under way, and a newer one comes before that stands": """
        1 a call open c 1 token=1
        2 a done 1 value=null version=1
        3 b call open c 2 token=2
        4 a call put c 3 value=1 under=1
        5 a refused 3
        6 d call open c 4 token=3
        7 d done 4 value=null version=2
        8 b refused 2""",
    "who opened died before it stood": """
        1 a call open c 1 token=1
        2 a done 1 value=null version=1
        3 b call open c 2 token=2
        4 a call put c 3 value=1 under=1
        5 a refused 3
        6 d call read c 4
        7 d done 4 value=null version=1""",
    "a put is refused though nobody else has opened": """
        1 a call open c 1 token=1
        2 a done 1 value=null version=1
        3 a call put c 2 value=1 under=1
        4 a refused 2""",
    "the opening that would be the cause was called later": """
        1 a call open c 1 token=1
        2 a done 1 value=null version=1
        3 a call put c 2 value=1 under=1
        4 a refused 2
        5 b call open c 3 token=2""",
    "a refused put is there": """
        1 a call open c 1 token=1
        2 a done 1 value=null version=1
        3 b call open c 2 token=2
        4 a call put c 3 value=1 under=1
        5 a refused 3
        6 b done 2 value=1 version=2""",
    "an opening is refused for a lower token": """
        1 a call open c 1 token=1
        2 b call open c 2 token=2
        3 b refused 2
        4 a done 1 value=null version=1""",
}


@pytest.mark.parametrize("name", IMPOSSIBLE)
def test_a_refusal_without_such_an_opening_is_a_violation(name: str) -> None:
    assert not linearizable.check(story(IMPOSSIBLE[name])).ok


def test_a_history_with_the_field_stepwise_is_read_and_checked_like_any_other() -> None:
    text = IMPOSSIBLE["who opened died before it stood"]
    assert not linearizable.check(story(text, stepwise=True)).ok
    assert linearizable.check(story(text.replace("4 value=null version=1", "4 value=null version=2"), stepwise=True)).ok
