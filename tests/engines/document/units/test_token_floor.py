"""The floor only rises, and any other change of its document is a loss of data."""

import json
from typing import Any

import pytest

from holdfast.contract import LAYOUT
from holdfast.engines.document.names import LAYOUT_KEY
from holdfast.engines.document.token_floor import ATTEMPTS, TokenFloor
from holdfast.errors import Unavailable, Unsupported
from tests.support.document_rig import Rig


def layout(floor: int, created: float = 50, id: str = "a") -> str:
    return json.dumps({"layout": LAYOUT, "id": id, "floor": floor, "created": created}, separators=(",", ":"))


def start(text: str | None) -> tuple[Rig, TokenFloor]:
    rig = Rig()
    rig.replace(LAYOUT_KEY, text)
    floor = TokenFloor(rig.environment.new_id, rig.environment.wall, rig.continuity)
    rig.run(floor.read(rig.ask, creates=False))
    assert rig.continuity.is_reached
    assert rig.labels == ["read holdfast"]
    return rig, floor


@pytest.mark.parametrize(
    ("text", "gone", "is_loss", "token"),
    [
        (layout(10), 10, False, 10),
        (layout(10), 11, True, 10),
        (layout(11), 0, False, 11),
        (layout(11, created=0), 0, False, 11),
        (layout(11, created=60), 0, True, 11),
        (layout(10, id="b"), 0, True, 10),
        (layout(9), 0, True, 10),
        (None, 0, True, 10),
    ],
)
def test_a_loss_is_reported_once_and_lowers_no_token(text: str | None, gone: int, is_loss: bool, token: int) -> None:
    rig, floor = start(layout(10))
    rig.replace(LAYOUT_KEY, text)
    floor.gone = gone
    for _ in range(2):
        rig.run(floor.read(rig.ask, creates=False))
        assert len(rig.continuity.undated()) == is_loss
        assert floor.token == token
        assert "write probe" not in rig.labels


def test_a_queue_that_vanishes_during_a_read_is_judged_by_the_next_read() -> None:
    rig, floor = start(layout(10))
    rig.on("read holdfast", rig.then(lambda: setattr(floor, "gone", 11)))
    for losses in (0, 1):
        rig.run(floor.read(rig.ask))
        assert len(rig.continuity.undated()) == losses


def test_a_document_that_vanishes_as_soon_as_it_is_made_is_made_again_with_the_floor() -> None:
    rig, floor = start(layout(10))
    rig.replace(LAYOUT_KEY, None)
    rig.on("write holdfast", 1)
    rig.run(floor.cover(rig.ask, 20, 0))
    assert json.loads(rig.document(LAYOUT_KEY).text)["floor"] == 20


@pytest.mark.parametrize(
    ("token", "preferred", "stored", "steps"), [(10, 99, 20, 0), (20, 99, 20, 1), (21, 99, 99, 2), (21, 0, 21, 2)]
)
def test_the_floor_is_written_only_if_it_is_too_low(token: int, preferred: int, stored: int, steps: int) -> None:
    rig, floor = start(layout(10))
    rig.replace(LAYOUT_KEY, layout(20))
    rig.run(floor.cover(rig.ask, token, preferred))
    assert len(rig.steps) == steps
    assert json.loads(rig.document(LAYOUT_KEY).text)["floor"] == stored
    assert floor.token == (stored if steps else 10)


def test_a_floor_whose_writes_are_refused_covers_nothing() -> None:
    rig, floor = start(layout(10))
    rig.on("write holdfast", *[None] * ATTEMPTS)
    with pytest.raises(Unavailable):
        rig.run(floor.cover(rig.ask, 11, 11))
    assert floor.token == 10


@pytest.mark.parametrize(
    ("method", "right_answers", "wrong"),
    [
        ("write", 0, None),
        ("write", 1, 99),
        ("write", 2, None),
        ("write", 3, 99),
        ("delete", 0, True),
        ("delete", 1, False),
    ],
)
def test_one_wrong_answer_at_the_first_use_rules_a_backend_out(method: str, right_answers: int, wrong: Any) -> None:
    rig, floor = start(None)
    rig.on(f"{method} probe", *[rig.do] * right_answers, wrong)
    with pytest.raises(Unsupported):
        rig.run(floor.read(rig.ask))
    assert rig.document(LAYOUT_KEY) is None


def test_requests_that_were_sent_twice_rule_no_backend_out() -> None:
    rig, floor = start(None)
    rig.on("write probe", *[rig.then(reply=None)] * 4)
    rig.on("delete probe", *[rig.then(reply=False)] * 2)
    rig.run(floor.read(rig.ask))
    assert rig.keys("") == [LAYOUT_KEY]
