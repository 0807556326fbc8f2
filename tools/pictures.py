"""Draw the pictures of the documentation: ``python -m tools.pictures``. A test fails if a picture is out of date.

The pictures are readable on both light and dark backgrounds. Where possible, holdfast itself computes what they show.
For example, it decides which claims are admitted, and which node a key belongs to.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from holdfast import HashRing
from holdfast.core.turnstile import admitted
from holdfast.placement import hash_key
from holdfast.placement.moves import CIRCLE
from holdfast.placement.picture import change_picture
from holdfast.placement.svg import PALETTE, Canvas, safe

DOCS = Path(__file__).resolve().parent.parent / "docs"
BLUE, ORANGE, GREEN, PINK, _, RED, _ = PALETTE[:7]


def pictures() -> dict[str, str]:
    """Draw all pictures of the documentation. Return a dict that maps each file's path, relative
    to docs/, to its SVG text.
    """
    return {
        "pictures/lease-life.svg": lease_life(),
        "pictures/lease.svg": lease(),
        "pictures/fencing.svg": fencing(),
        "pictures/hand-over.svg": hand_over(),
        "pictures/recovery.svg": recovery(),
        "pictures/ways-to-wait.svg": waiting(),
        "pictures/turnstile.svg": turnstile(),
        "pictures/ring.svg": ring(),
        "pictures/change.svg": change(),
    }


# -- timelines of workers that hold a lock and write to a file


class Span(NamedTuple):
    """A labelled bar in one lane of a timeline, from ``start`` to ``end``."""

    lane: int
    start: float
    end: float
    text: str
    paint: str


class Write(NamedTuple):
    """An arrow in a timeline, from the lane of a worker to the lane of the file that it writes to."""

    at: float
    lane: int
    text: str
    paint: str


LANES = ("the lock", "worker A", "the file", "worker B")
FILE = 2
A, B = BLUE, ORANGE
PAUSED = "paused: garbage collection, a stopped machine, SIGSTOP"
STORY = (
    Span(0, 0, 4, "A's lease", A),
    Span(0, 4.3, 9.2, "B's lease", B),
    Span(1, 0, 1.6, "works", A),
    Span(1, 1.6, 6.9, PAUSED, ""),
    Span(1, 6.9, 8.3, "goes on", A),
    Span(3, 4.3, 9.2, "works", B),
)


def lease_life() -> str:
    spans = (
        Span(0, 0, 1.4, "waits", ""),
        Span(0, 1.4, 5.5, "HELD", A),
        Span(0, 5.5, 7.5, "UNSURE", PINK),
        Span(0, 7.5, 10, "LOST", RED),
        Span(1, 1.4, 4.5, "A has the lock", A),
        Span(1, 4.5, 7.6, "A has it for ttl_s after its last renewal", A),
        Span(1, 7.6, 10, "B has the lock", B),
        Span(2, 3, 7.6, "waits", ""),
        Span(2, 7.6, 10, "HELD", B),
    )
    renewals = (
        *(Write(at, 0, "renews", A) for at in (2.4, 3.45, 4.5)),
        Write(5.5, 0, "renewals fail", RED),
    )
    return timeline("The life of a lease", spans, renewals, ("worker A", "the engine", "worker B"), 1)


def lease() -> str:
    held = (Span(2, 0, 5.6, "old", ""), Span(2, 5.6, 7.6, "B's", B), Span(2, 7.6, 10, "A's: what B wrote is lost", RED))
    writes = (Write(5.6, 3, "writes", B), Write(7.6, 1, "writes", A))
    return timeline("A lease ends while its holder is paused", (*STORY, *held), writes)


def fencing() -> str:
    story = [
        one._replace(
            text={"A's lease": "A's lease, token 33", "B's lease": "B's lease, token 34"}.get(one.text, one.text)
        )
        for one in STORY
    ]
    held = (
        Span(2, 0, 5.6, "old; knows of no token above 33", ""),
        Span(2, 5.6, 10, "B's; knows 34, so it refuses 33", B),
    )
    writes = (Write(5.6, 3, "writes with 34", B), Write(7.6, 1, "writes with 33: refused", RED))
    return timeline("The same, and the file checks the token", (*story, *held), writes)


def hand_over() -> str:
    spans = (
        Span(0, 0, 3.5, "leads, and runs CMD", A),
        Span(0, 3.5, 5.8, "stops CMD", A),
        Span(0, 5.8, 10, "stands by", ""),
        Span(1, 3.4, 6.2, "holdfast handover", ""),
        Span(2, 0, 5.8, "stands by", ""),
        Span(2, 5.8, 10, "leads, and runs CMD", B),
    )
    requests = (Write(3.5, 1, "asks the leader", B),)
    lanes = ("db-1", "any machine", "db-2")
    return timeline("Another machine leads, and nothing runs twice", spans, requests, lanes, 0)


def recovery() -> str:
    spans = (
        Span(0, 0, 2, "up", GREEN),
        Span(0, 2, 7, "down: avoided after three failures, tested now and then", RED),
        Span(0, 7, 10, "up again", GREEN),
        Span(1, 0, 2, "from cache-3", GREEN),
        Span(1, 2, 7.8, "from the key's next node, without an error", GREEN),
        Span(1, 7.8, 10, "from cache-3", GREEN),
        Span(2, 1.2, 2, "locks", GREEN),
        Span(2, 2, 5.2, "frozen: its lease runs out", RED),
        Span(2, 5.2, 7.8, "frozen, without the lock", RED),
        Span(2, 7.8, 10, "wakes up", ""),
        Span(3, 0, 2, "booked", GREEN),
        Span(3, 2, 5.2, "try again", RED),
        Span(3, 5.2, 10, "booked by the other workers", GREEN),
    )
    writes = (Write(8.1, 2, "late write: refused", RED),)
    lanes = ("cache-3", "profiles", "worker A", "seats")
    return timeline("Two faults, and what the users see", spans, writes, lanes, target=3)


def timeline(
    title: str, spans: Sequence[Span], writes: Sequence[Write], lanes: Sequence[str] = LANES, target: int = FILE
) -> str:
    """Return an SVG timeline that shows what several actors, such as workers and a lock, do over time.

    ``lanes`` names the actors, and each gets a row. ``spans`` are activities, drawn as bars in those rows. ``writes``
    are drawn as arrows from the writer's row to the row with the index ``target``.
    """
    canvas = Canvas(title, "; ".join(f"{lanes[one.lane]}: {one.text}" for one in spans))
    canvas.text(40, 46, title, "title")

    def x(at: float) -> float:
        return 140 + at * 78

    def y(lane: int) -> float:
        return 78 + lane * 74

    for lane, name in enumerate(lanes):
        canvas.text(40, y(lane) + 23, name)
    for lane, start, end, text, paint in spans:
        canvas.bar(x(start), y(lane), x(end) - x(start) - 2, 36, 'class="track"', text)
        canvas.bar(x(start), y(lane) + 31, x(end) - x(start) - 2, 5, f'fill="{paint}"' if paint else 'class="was"')
        canvas.text(x(start) + 8, y(lane) + 21, text, "small")
    for at, lane, text, paint in writes:
        down = lane < target
        start, end = (y(lane) + 38, y(target) - 3) if down else (y(lane) - 2, y(target) + 39)
        tip = -8 if down else 8
        canvas.add(f'<path d="M{x(at):g} {start:g}V{end + tip:g}" stroke="{paint}" stroke-width="2"/>')
        canvas.add(f'<path d="M{x(at):g} {end:g}l-5 {tip}h10Z" fill="{paint}"/>')
        canvas.text(x(at) + 10, (start + end) / 2 + 4, text, "small")
    canvas.text(x(10) - 2, y(len(lanes)) - 12, "time →", "small soft", "end")
    return canvas.svg(y(len(lanes)) + 6)


# -- the picture that compares ways to wait for a lock

ASKS = (
    ("busy wait", tuple(number / 8 for number in range(4, 49)), 6.0),
    ("poll", (0.5, 3.0, 5.5, 8.0), 8.0),
    ("queue", (0.5,), 6.1),
)
"""The data for the picture that compares ways to wait for a lock.

Each row has a label, the times at which the waiter sends a request, and the time at which it gets the lock. Times are
positions on the picture's axis, from 0 to 10. The previous holder releases the lock at time 6.
"""


def waiting() -> str:
    title = "What a waiter sends until it gets the lock"
    canvas = Canvas(title, "A busy wait asks all the time, a poll now and then and late, a queue once")
    canvas.text(40, 46, title, "title")
    left, second = 140.0, 78.0
    canvas.text(40, 99, "the holder")
    canvas.bar(left, 76, 6 * second, 36, 'class="track"')
    canvas.bar(left, 107, 6 * second, 5, f'fill="{A}"')
    canvas.text(left + 8, 97, "has the lock", "small")
    canvas.bar(left + 6 * second, 76, 1.5, 238, 'class="was"')
    canvas.text(left + 6 * second + 8, 97, "releases it", "small")
    for row, (name, asks, enters) in enumerate(ASKS):
        y = 138.0 + row * 62
        canvas.text(40, y + 23, name)
        for at in asks:
            canvas.bar(left + at * second, y, 2.5, 36, f'fill="{RED}"', "asks")
        start = left + enters * second + 6
        canvas.bar(start, y, left + 10 * second - start, 36, 'class="track"')
        canvas.bar(start, y + 31, left + 10 * second - start, 5, f'fill="{B}"')
        canvas.text(start + 8, y + 21, "has it", "small")
    canvas.text(left, 338, "each red line: a request to the server", "small soft")
    canvas.text(left + 10 * second, 338, "time →", "small soft", "end")
    return canvas.svg(358)


# -- the picture that shows which requests get a lock or semaphore, and which must wait

LARGE = 8
ROWS = (
    ("lock", 1, (("A", 1), ("B", 1), ("C", 1))),
    ("semaphore of 3", 3, (("A", 1), ("B", 1), ("C takes 2", 2), ("D", 1))),
    ("read-write lock", LARGE, (("R", 1), ("R", 1), ("writer", LARGE), ("R", 1))),
    ("election", 1, (("leader", 1), ("next", 1), ("then", 1))),
    ("group", LARGE, (("A", 0), ("B", 0), ("C", 0), ("D", 0))),
)


def turnstile() -> str:
    title = "One rule: admitted is who fits, in the order of coming"
    canvas = Canvas(title, "Queues before turnstiles of several capacities, and how many of each are admitted")
    canvas.text(40, 46, title, "title")
    left, room = 190.0, 220.0
    for number, (name, capacity, claims) in enumerate(ROWS):
        y, x = 84 + number * 62, left
        canvas.text(40, y + 23, name)
        canvas.bar(left - 3, y - 5, room + 6, 46, 'class="stays"', f"capacity {capacity}")
        inside = admitted((weight, capacity) for _, weight in claims)
        for place, (who, weight) in enumerate(claims):
            width = weight * room / capacity or 40
            goes = place < inside
            paint = f'fill="{BLUE}"' if goes else 'class="track"'
            canvas.bar(x + 1, y, width - 2, 36, paint, f"{who}: weight {weight}, {'admitted' if goes else 'waits'}")
            white = ' style="fill: #ffffff"' if goes else ""
            canvas.add(f'<text x="{x + width / 2:g}" y="{y + 23}" text-anchor="middle"{white}>{safe(who)}</text>')
            x += width
    y = 84 + len(ROWS) * 62
    canvas.text(left, y + 8, "in blue: admitted · the frame: the capacity · to its right: who waits", "small soft")
    return canvas.svg(y + 30)


# -- which node a key belongs to

NODES = {"cache-a": BLUE, "cache-b": ORANGE, "cache-c": GREEN, "cache-d": PINK}
POINTS = 3
RADIUS, THICK = 112.0, 24.0
ROOM = 0.05
"""The minimum distance between two keys in the picture of a hash ring, as a fraction of the full circle. It keeps
their labels from overlapping.
"""

type Place = tuple[float, float]


def ring() -> str:
    title = "A key belongs to the next point on the circle"
    canvas = Canvas(title, "A ring of three nodes with some keys, and the same ring after a fourth node came")
    canvas.text(40, 46, title, "title")
    *three, fourth = NODES
    before = HashRing(three, points=POINTS)
    after = before.copy()
    after.add_node(fourth)
    keys = [*_apart(f"user:{number}" for number in range(200))]
    moved = {key for key in keys if before.get_node(key) != after.get_node(key)}
    _circle(canvas, (240, 250), before, dict.fromkeys(keys, "small"))
    _circle(canvas, (720, 250), after, {key: "" if key in moved else "small soft" for key in keys})
    canvas.text(240, 440, f"three nodes, {POINTS} points each", "soft", "middle")
    canvas.text(720, 440, f"{fourth} joins: {len(moved)} of {len(keys)} keys move, all to it", "soft", "middle")
    return canvas.svg(464)


def _apart(keys: Iterator[str]) -> Iterator[str]:
    """Select from ``keys`` those to show in the picture of a hash ring.

    Skip a key if its position on the ring is too close to a key that was already selected. Their labels would overlap.
    """
    taken: list[float] = []
    for key in keys:
        place = hash_key(key) / CIRCLE
        if all(ROOM < abs(place - one) < 1 - ROOM for one in taken):
            taken.append(place)
            yield key


def _circle(canvas: Canvas, centre: Place, ring: HashRing, keys: Mapping[str, str]) -> None:
    """Draw a ring and its keys around ``centre``. ``keys`` has the text style of each key."""

    def at(place: float, radius: float) -> Place:
        angle = 2 * math.pi * place
        return centre[0] + radius * math.sin(angle), centre[1] - radius * math.cos(angle)

    arcs = [((last + 1) / CIRCLE, owner) for last, (owner,) in ring.arcs()]
    for (start, _), (end, owner) in pairwise([(0.0, ""), *arcs]):
        canvas.arcs(centre, RADIUS, THICK, [(start, end)], f'fill="{NODES[owner]}"', owner)
    # Draw a dot where each arc ends. The last arc gets none, because it wraps around the top of the circle and
    # merges with the first arc.
    for end, owner in arcs[:-1]:
        x, y = at(end, RADIUS)
        canvas.add(f'<circle cx="{x:.1f}" cy="{y:.1f}" r="7" class="paper" stroke="{NODES[owner]}" stroke-width="4"/>')
    for key, kind in keys.items():
        place = hash_key(key) / CIRCLE
        x, y = at(place, RADIUS + THICK / 2 + 8)
        canvas.add(f'<circle cx="{x:.1f}" cy="{y:.1f}" r="4" fill="{NODES[ring.get_node(key)]}"/>')
        x, y = at(place, RADIUS + THICK / 2 + 18)
        canvas.text(x, y + 4, key, kind, "middle" if abs(x - centre[0]) < 20 else "start" if x > centre[0] else "end")
    for row, name in enumerate(ring.nodes):
        y = centre[1] + 18 * (row - (len(ring.nodes) - 1) / 2)
        canvas.bar(centre[0] - 34, y - 5, 10, 10, f'fill="{NODES[name]}"')
        canvas.text(centre[0] - 18, y + 4, name, "small")


def change() -> str:
    before = HashRing([f"cache-{number}" for number in range(1, 5)])
    after = before.copy()
    after.add_node("cache-5")
    return change_picture(before, after, before.plan(after))


if __name__ == "__main__":
    for name, svg in pictures().items():
        (DOCS / name).write_text(svg, "utf-8")
