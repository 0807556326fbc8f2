"""The rounds of a cell's operations for each kind of copies. `quorum_rig` explains the dialogues."""

import re
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast.engines.common.cell_change import PutArguments
from holdfast.engines.quorum import cell_reads, cells
from holdfast.engines.quorum.cell_copies import QuorumCell, too_few
from holdfast.engines.quorum.cell_layout import CopyOutcome
from holdfast.engines.quorum.cell_openings import AT_ONCE_S, ChosenCopy, later_fence, open_cell
from holdfast.errors import OutcomeUnknown, Unavailable, Unsupported
from holdfast.model import CellReply, CellSnapshot, Fence
from tests.support.quorum_rig import arguments, play

FENCE = Fence("lock:x", 7, "c7", 1)
CELL = QuorumCell(3, b"", lambda: 0.0)


def copy(script: str, word: str) -> Any:
    """Decode ``D5.3/7``: the initial of the outcome, the stamp's token and version, and the fence's token.

    A final ``!`` marks a node that may have lost the cell, and ``~`` a tombstone. ``ok`` is a put that was stored.
    """
    if word == "ok":
        return [CopyOutcome.DONE, 4, b"10"]
    if not (match := re.fullmatch(r"([RDFB])(\d)\.(\d)/(\d)([!~]?)", word)):
        return None
    outcome, token, version, fence, mark = (part.encode() for part in match.groups())
    value = b"%b.%b" % (token, version)
    data = {"raise": [value], "read": [value, []], "dump": [value, b"10", [b"key", b"entry"]]}.get(script, [])
    stamp = [token, 1, version, mark == b"~", b"op", b"c" + token]
    return [b"RDFB".index(outcome), mark != b"!", *stamp, b"lock:x", fence, b"c" + fence, 1, *data]


def opened(version: int, value: bytes) -> CellReply:
    return CellReply(True, version, 7, value, turnstile="lock:x")


def refused(version: int, token: int, **fields: Any) -> CellReply:
    return CellReply(False, version, token, turnstile="lock:x", **fields)


COMMIT = "commit 1 1 ."
BEGUN = "raise R5.3/9 R5.3/9 . | raise D5.3/9 D5.3/9 ."
DROPPED = "raise R9.3/9~ R9.3/9~ ."
LOWER = f"{DROPPED} | describe D9.3/9~ D9.3/9~ D0.0/0"
ANEW = f"raise D0.0/7 D0.0/7 . | {COMMIT}"


@pytest.mark.parametrize(
    ("dialogue", "outcome"),
    [
        (f"raise D5.3/7 D5.3/7 . | {COMMIT}", opened(4, b"5.3")),
        ("raise D7.4/7 D7.4/7 .", opened(4, b"7.4")),
        ("raise D7.4/7 D5.3/7 . | dump D7.4/7 - - | commit+restore 1 1 .", opened(4, b"7.4")),
        ("raise D5.2/7 D5.3/7 . | dump - D5.3/7 - | commit+restore 1 1 .", opened(4, b"5.3")),
        ("raise D5.2/7 D5.3/7 . | dump - D9.4/9 -", OutcomeUnknown),
        ("raise D5.3/7 D5.3/7 . | commit 1 0 0", OutcomeUnknown),
        (f"raise R5.2/9 D5.3/7 D5.3/7 | {COMMIT}", opened(4, b"5.3")),
        ("raise D0.0/7! D0.0/7! D0.0/7! | dump D0.0/7! . . | restore 1 1 .", opened(1, b"0.0")),
        ("raise D0.0/7! D0.0/7! D5.1/7 | dump - - D5.1/7 | commit+restore 1 1 .", opened(2, b"5.1")),
        ("raise D0.0/7! D0.0/7! D5.2/7", OutcomeUnknown),
        ("raise D0.0/7! D0.0/7! down", Unavailable),
        ("raise R9.4/9 down down", Unavailable),
        ("raise down down down", Unavailable),
        ("raise U . .", Unsupported),
        ("raise F5.3/5 F5.3/5 .", refused(3, 5, foreign=True)),
        ("raise R9.4/9 down R9.5/9", refused(5, 9)),
        (f"{BEGUN} | describe D5.3/9 D5.3/9 D5.3/9 | {COMMIT}", refused(4, 9)),
        (f"{BEGUN} | describe D5.3/9 D5.3/9 ?", Unavailable),
        (f"{BEGUN} | describe D5.3/9 D5.3/9 D5.4/9", Unavailable),
        (f"{BEGUN} | describe down down down", Unavailable),
        (f"{BEGUN} | describe D9.4/9 D9.4/9 .", refused(4, 9)),
        (f"{BEGUN} | describe D9.4/9 D5.3/9 . | dump D9.4/9 - - | write_back - 1 .", refused(4, 9)),
        (f"{BEGUN} | describe D9.4/9 D5.3/9 . | dump D9.4/9 - - | write_back - 0 0", Unavailable),
        (f"{BEGUN} | describe D9.4/9~ D5.3/9 ?", CellReply(False)),
        ("raise R5.3/8 R5.3/9 . | raise D5.3/9 down down", Unavailable),
        (f"raise D7.3/7~ D7.3/7~ . | {COMMIT}", opened(4, b"7.3")),
        (f"{LOWER} | lower 1 1 1 | {ANEW}", opened(1, b"0.0")),
        (f"{LOWER} | lower 1 1 0", OutcomeUnknown),
        (f"{DROPPED} | describe D9.3/9~ D9.3/9~ ?", OutcomeUnknown),
        (f"{DROPPED} | describe D9.3/9~ D9.3/9~ D5.2/5", OutcomeUnknown),
        (f"{DROPPED} | describe D0.0/0 D0.0/0 D0.0/0 | {ANEW}", opened(1, b"0.0")),
        ("raise D0.3/7~ D0.3/7~ . | describe D0.0/0 D0.0/0 ?", OutcomeUnknown),
    ],
)
def test_an_opening_stamps_the_newest_copy_or_yields_to_a_finished_later_one(dialogue: str, outcome: Any) -> None:
    assert play(open_cell(CELL, FENCE, ChosenCopy()), dialogue, copy) == outcome


def test_a_repeated_opening_stamps_the_copy_that_it_chose_first() -> None:
    choice = ChosenCopy()
    sent: list[Any] = []
    first = "raise D5.2/7 D5.3/7 . | dump - D5.3/7 - | commit+restore lost lost ."
    assert play(open_cell(CELL, FENCE, choice), first, copy) is OutcomeUnknown
    second = "raise D5.2/7 down D5.4/7 | commit+restore 1 down 1"
    assert play(open_cell(CELL, FENCE, choice), second, copy, sent) == opened(4, b"5.3")
    assert arguments(sent[-1])[1:] == [b"lock:x", b"7", b"c7", b"1", b"4", b"5.3", b"1", b"", b"", b"key", b"entry"]
    assert play(open_cell(CELL, FENCE, choice), "raise D7.5/7 D7.5/7 .", copy) == opened(5, b"7.5")


@pytest.mark.parametrize(
    ("took_s", "rest", "outcome"),
    [
        (AT_ONCE_S, COMMIT, opened(4, b"5.3")),
        (1, f"describe D5.3/7 D5.3/7 - | {COMMIT}", opened(4, b"5.3")),
        (1, "describe D5.3/7 D5.3/5 -", OutcomeUnknown),
        (1, "describe D5.3/7 ? -", OutcomeUnknown),
    ],
)
def test_a_fence_that_was_raised_slowly_must_be_confirmed(took_s: float, rest: str, outcome: Any) -> None:
    cell = CELL._replace(now=Mock(side_effect=[-took_s, 0]))
    assert play(open_cell(cell, FENCE, ChosenCopy()), f"raise D5.3/7 D5.3/7 . | {rest}", copy) == outcome


STORED = CellReply(True, 4, 7, None, (True, False), turnstile="lock:x")


@pytest.mark.parametrize(
    ("dialogue", "outcome"),
    [
        ("put ok ok .", STORED),
        ("put ok B7.2/7 . | dump D7.4/7 - - | restore - 1 -", STORED),
        ("put ok B7.2/7 . | dump D7.4/7 - - | restore - 0 -", OutcomeUnknown),
        ("put ok B7.2/7 . | dump down - -", OutcomeUnknown),
        ("put ok B0.0/0! ok | dump D7.4/7 - . | restore - . -", STORED),
        ("put ok B0.0/0! ?", OutcomeUnknown),
        ("put ok B7.4/7 .", OutcomeUnknown),
        ("put ok R7.4/7 R7.4/7", refused(4, 7, unsure=True)),
        ("put ok R7.3/7 R7.4/7", OutcomeUnknown),
        ("put ok R5.4/7 R7.4/7", OutcomeUnknown),
        ("put R9.4/9 R9.4/9 .", refused(4, 9, unsure=True)),
        ("put down R9.4/9 R9.4/9", refused(4, 9)),
        ("put down R9.4/9~ R7.3/7", CellReply(False)),
        ("put down R7.3/9~ R7.3/9~ | raise down down down", Unavailable),
        ("put lost R7.3/9 R7.3/9 | raise down down down", OutcomeUnknown),
        ("put down down R9.4/9", Unavailable),
        ("put down B0.0/0! B7.2/7", Unavailable),
        ("put lost B0.0/0! B7.2/7", OutcomeUnknown),
        ("put down B7.2/7 B7.2/7", refused(2, 7)),
        ("put U . .", Unsupported),
    ],
)
def test_a_put_counts_on_a_majority_and_is_refused_only_for_a_majoritys_reason(dialogue: str, outcome: Any) -> None:
    assert play(cells.put(CELL, PutArguments(FENCE, 3, "op", b"new", [])), dialogue, copy) == outcome


NEWER = CellSnapshot(b"5.3", 3, 5, "c5")
SPLIT = "read D5.3/7 D4.2/4 . | dump D5.3/7 - -"


@pytest.mark.parametrize(
    ("dialogue", "outcome"),
    [
        ("read D5.3/7 D5.3/5 .", NEWER),
        (f"{SPLIT} | write_back - 0 1", NEWER),
        (f"{SPLIT} | write_back - 0 0 | read D5.3/7 D5.3/7 .", NEWER),
        (f"{SPLIT} | write_back - 0 0 | read D5.3/7 D4.2/4 D4.2/4", CellSnapshot(b"4.2", 2, 4, "c4")),
        (f"{SPLIT} | write_back - 0 0 | read D5.3/7 D4.2/4 ? | dump down - -", Unavailable),
        ("read D5.3/5~ D5.3/5 .", CellSnapshot()),
        ("read D0.0/0! D0.0/0! D0.0/0!", CellSnapshot()),
        ("read D0.0/0! D0.0/0! D5.3/5", Unavailable),
        ("read D5.3/5 ? ?", OutcomeUnknown),
        ("read U . .", Unsupported),
    ],
)
def test_a_read_shows_only_what_a_majority_has(dialogue: str, outcome: Any) -> None:
    assert play(cell_reads.read(CELL, None), dialogue, copy) == outcome


def test_a_copy_is_written_back_under_its_writers_fence_with_its_last_put() -> None:
    sent: list[Any] = []
    play(cell_reads.read(CELL, None), f"{SPLIT} | write_back - 1 .", copy, sent)
    assert b" ".join(arguments(sent[-1])[1:]) == b"lock:x 5 c5 1 5 1 3 5.3 1 op 10 key entry"


@pytest.mark.parametrize(
    ("dialogue", "outcome"),
    [
        ("describe D0.0/0 D0.0/0 .", False),
        ("describe D0.0/5 D0.0/0 . | drop 1 1 1", False),
        ("describe D5.3/0~ D0.0/0 . | drop 1 1 1", False),
        ("describe D5.3/5 D0.0/0 . | drop 1 1 ?", True),
        ("describe D5.3/5 D0.0/0 . | drop 1 ? ?", OutcomeUnknown),
        ("describe D5.3/5 down down", Unavailable),
        ("describe U . .", Unsupported),
    ],
)
def test_a_drop_waits_for_all_nodes_and_needs_a_majority(dialogue: str, outcome: Any) -> None:
    assert play(cells.drop(CELL), dialogue, copy) == outcome


@pytest.mark.parametrize(
    ("token", "claim", "opening", "shuts_out"),
    [(8, "c7", 0, True), (6, "c6", 2, False), (7, "c7", 1, False), (7, "c7", 2, True), (7, "other", 1, True)],
)
def test_a_writer_is_shut_out_by_a_later_token_or_opening_or_another_claim_with_its_token(
    token: int, claim: str, opening: int, shuts_out: bool
) -> None:
    stored = Fence("lock:x", token, claim, opening)
    assert later_fence(FENCE, {0: Mock(fence=stored)}) == (stored if shuts_out else None)


@pytest.mark.parametrize(
    ("words", "advises_drop"), [("D0.0/0! D5.3/5 ?", True), ("D0.0/0! ? ?", False), ("D5.3/5 D5.3/5 ?", False)]
)
def test_a_drop_is_advised_only_if_lost_copies_are_what_a_majority_lacks(words: str, advises_drop: bool) -> None:
    error = too_few("read", [copy("read", word) for word in words.split()])
    assert ("drop()" in str(error)) == advises_drop
