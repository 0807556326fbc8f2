"""A real browser shows the report of a storm without errors, in light and dark colours."""

import struct
import zlib
from collections import Counter
from pathlib import Path
from random import Random

import pytest

from holdfast.lab import history, report
from holdfast.lab.history import Event
from tools import browser, screenshot

pytestmark = pytest.mark.live

GREEN = {False: "009e73", True: "2bbf94"}
PAPER = {False: "ffffff", True: "0d1117"}


@pytest.fixture(autouse=True)
def _browser() -> None:
    try:
        browser.program()
    except FileNotFoundError as missing:
        pytest.skip(str(missing))


@pytest.mark.parametrize("dark", [False, pytest.param(True, marks=pytest.mark.slow)], ids=["light", "dark"])
def test_a_browser_shows_the_report_without_a_complaint(tmp_path: Path, dark: bool) -> None:
    history.write(tmp_path / "history.jsonl", storm(Random(5)))
    picture = tmp_path / "report.png"
    complaints = screenshot.take(report.write(tmp_path), picture, width=700, height=700, dark=dark)
    assert complaints == ""
    colours = Counter(pixels(picture.read_bytes()))
    assert colours.total() == 700 * 700
    assert colours.most_common(1)[0][0] == PAPER[dark]
    assert colours[GREEN[dark]] > 5000  # what succeeded, and the verdict's edge


def test_a_long_page_is_in_the_picture_to_its_end(tmp_path: Path) -> None:
    green = f"<div style='height: 40px; background: #{GREEN[False]}'></div>"
    (tmp_path / "long.html").write_text(f"<body style='margin: 0'><div style='height: 5000px'></div>{green}")
    screenshot.take(tmp_path / "long.html", tmp_path / "long.png", width=20)
    assert Counter(pixels((tmp_path / "long.png").read_bytes()))[GREEN[False]] == 20 * 40


def test_a_page_that_is_wrong_would_be_noticed(tmp_path: Path) -> None:
    (tmp_path / "wrong.html").write_text("<script>nonsense()</script>")
    complaints = screenshot.take(tmp_path / "wrong.html", tmp_path / "wrong.png", width=200, height=200)
    assert "nonsense is not defined" in complaints


def storm(random: Random) -> list[Event]:
    """Ten seconds of one lock among three, with a pause."""
    events: list[Event] = [{"at": 0.0, "what": "start", "version": 1, "workload": "lock", "engine": "a test"}]
    for number in range(300):
        who, at = f"m{number % 3}", number / 30
        events.append({"at": at, "what": "ask", "who": who, "key": "k", "id": number})
        events.append({"at": at + random.random() / 100, "what": "own", "who": who, "key": "k", "id": number})
        events.append({"at": at + 0.03, "what": "lost", "who": who, "key": "k", "id": number, "why": "released"})
    events += [{"at": 3.0, "what": "paused", "who": "m1"}, {"at": 5.0, "what": "resumed", "who": "m1"}]
    return history.by_time([*events, {"at": 9.0, "what": "calm"}, {"at": 10.5, "what": "end"}])


def pixels(png: bytes) -> list[str]:
    """Of 8 bits a channel, not interlaced, as browsers write it; each as six hexadecimal digits."""
    width, height, depth, colour, _, _, interlaced = struct.unpack(">IIBBBBB", png[16:29])
    assert (depth, interlaced) == (8, 0)
    size = {2: 3, 6: 4}[colour]
    packed, at = b"", 8
    while at < len(png):
        (length,) = struct.unpack(">I", png[at : at + 4])
        if png[at + 4 : at + 8] == b"IDAT":
            packed += png[at + 8 : at + 8 + length]
        at += 12 + length
    raw, above = zlib.decompress(packed), bytearray(width * size)
    found: list[str] = []
    for row in range(height):
        start = row * (width * size + 1)
        line = bytearray(raw[start + 1 : start + 1 + width * size])
        _unfilter(raw[start], line, above, size)
        found += [line[index : index + 3].hex() for index in range(0, len(line), size)]
        above = line
    return found


def _unfilter(kind: int, line: bytearray, above: bytearray, size: int) -> None:
    for index in range(len(line)) if kind else ():
        left = line[index - size] if index >= size else 0
        up, corner = above[index], above[index - size] if index >= size else 0
        guess = left + up - corner
        nearest = min((left, up, corner), key=lambda one: abs(guess - one))
        line[index] = (line[index] + (0, left, up, (left + up) // 2, nearest)[kind]) % 256
