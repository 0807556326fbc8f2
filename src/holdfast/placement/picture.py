"""Draws placements as SVG: the ring with the share of each node, and for a change of nodes the data that moves.

The pictures suit light and dark backgrounds. Every node also has a bar with its name, so that nothing is shown by
colour alone.
"""

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from .balance import Balance, balance
from .base import Placement
from .descriptions import in_words, loser
from .moves import CIRCLE
from .plan import Plan, RangeStep, Step
from .ring import HashRing
from .svg import PALETTE, WIDTH, Canvas, fitted, wrapped

SLICES = 1440
"""The maximum number of arcs in a picture of a hash ring. At this number, an arc spans a quarter of a degree,
which is less than a pixel.
"""
ROWS = 40
"""The most bars in a chart. The last one combines the nodes that do not fit."""
COLUMN = 20
"""The most bars in one column."""
FLOWS = 12
"""The most nodes in a flow diagram. The last one combines those that do not fit."""

# Places and lengths, in pixels.
LEFT = 40
RIGHT = 500
TOP = 64
CENTRE_X = 240
OUTER = 190
LINE = 19
FLOW_LEFT = CENTRE_X - 100
FLOW_RIGHT = CENTRE_X + 100
FLOW_HEIGHT = 400.0
FLOW_GAP = 5.0

type Span = tuple[float, float]
"""The start and the end of an arc, as fractions of the circle from 0 to 1."""
type Flows = Mapping[tuple[str, str], float]
"""The share of the data that goes from one node to another, or stays if the two are the same."""


class ShareBar(NamedTuple):
    """A bar in a chart that shows how much data a node has."""

    name: str
    # The share before the change, if the chart shows one.
    before: float | None
    now: float
    # The colour. It is empty for the bar that sums up several nodes.
    paint: str


def picture(placement: Placement, shares: Balance | None = None, caption: str = "") -> str:
    """Return an SVG chart of the nodes' ``shares``, which are computed if omitted, and of a `HashRing`'s arcs."""
    placement = placement.copy()
    shares = shares or balance(placement)
    paints = _paints(placement.nodes)
    canvas = Canvas("Where keys live", caption or repr(placement))
    top = _head(canvas, "Where keys live", caption)
    rows = [ShareBar(name, None, load.share, paints[name]) for name, load in shares.loads.items()]
    if not isinstance(placement, HashRing):
        return canvas.svg(_bars(canvas, rows, LEFT, top, WIDTH - 2 * LEFT) + 30)
    centre = (CENTRE_X, top + OUTER + 4)
    arcs = placement.arcs()
    canvas.circle(centre, OUTER - 30, 60, "track")
    for name, spans in _spans((last, names[0]) for last, names in arcs).items():
        hover = f"{name}: {shares.loads[name].share:.2%}" if name in shares.loads else name
        canvas.arcs(centre, OUTER - 30, 60, spans, paints[name], hover)
    _middle(canvas, centre, f"{len(placement):,}", "node" if len(placement) == 1 else "nodes")
    canvas.text(
        centre[0], centre[1] + OUTER + 26, "hash values start at the top and increase clockwise", "small soft", "middle"
    )
    bottom = _bars(canvas, rows, RIGHT, top, width=WIDTH - RIGHT - LEFT, beside=2 * OUTER)
    return canvas.svg(max(bottom, centre[1] + OUTER + 26) + 30)


def change_picture(
    before: Placement, after: Placement, plan: Plan, loads: tuple[Balance, Balance] | None = None, caption: str = ""
) -> str:
    """Return an SVG picture of the data that ``plan`` moves.

    ``loads`` has the nodes' shares before and after the change. It is computed if omitted.
    """
    before = before.copy()
    after = after.copy()
    old, new = loads or (balance(before, plan.replicas), balance(after, plan.replicas))
    caption = caption or in_words(before, after, plan)
    paints = _paints({**before.nodes, **after.nodes})
    canvas = Canvas("What moves", caption)
    top = _head(canvas, "What moves", caption)
    shares = {name: (_share(old, name), _share(new, name)) for name in paints}
    rows = [ShareBar(name, was, now, paints[name]) for name, (was, now) in shares.items()]
    drawn = _rings(canvas, plan, paints, top) if plan.keys is None else _flow(canvas, plan, shares, paints, top)
    bottom = _bars(canvas, rows, RIGHT, top, width=WIDTH - RIGHT - LEFT, beside=2 * OUTER)
    return canvas.svg(max(drawn, bottom) + 30)


def _share(shares: Balance, name: str) -> float:
    return shares.loads[name].share if name in shares.loads else 0.0


def _paints(names: Iterable[str]) -> dict[str, str]:
    return {name: f'fill="{PALETTE[index % len(PALETTE)]}"' for index, name in enumerate(sorted(names))}


def _head(canvas: Canvas, title: str, caption: str) -> float:
    canvas.text(LEFT, 46, title, "title")
    y = TOP + 8
    for line in wrapped(caption, WIDTH - 2 * LEFT) if caption else ():
        canvas.text(LEFT, y, line, "soft")
        y += LINE
    return y + 16


def _middle(canvas: Canvas, centre: tuple[float, float], big: str, below: str) -> None:
    canvas.text(centre[0], centre[1] + 6, big, "big", "middle")
    canvas.text(centre[0], centre[1] + 30, below, "soft", "middle")


def _bars(canvas: Canvas, rows: Sequence[ShareBar], x: float, top: float, width: float, beside: float = 0) -> float:
    """Draw a bar chart, centred against a drawing of the height ``beside``. Return the y of its bottom edge."""
    rows = _summed(rows)
    columns = 1 if len(rows) <= COLUMN else 2
    lines = -(-len(rows) // columns)
    height = 34 if lines <= 6 else 26 if lines <= 15 else 22
    top += max(0.0, (beside - lines * height) / 2)
    font_size, style = (13, "") if columns == 1 else (11, "small")
    shows_change = columns == 1 and any(row.before is not None for row in rows)
    column_width = (width - 24 * (columns - 1)) / columns
    label_width = min(column_width * 0.42, 180)
    value_width = 118 if shows_change else 56
    room = column_width - label_width - value_width
    largest = max([share for row in rows if row.paint for share in (row.now, row.before or 0.0)], default=0.0) or 1.0
    shown = fitted((row.name for row in rows), label_width - 10, font_size)
    for index, row in enumerate(rows):
        left = x + index // lines * (column_width + 24)
        y = top + index % lines * height
        base = y + height / 2 + font_size * 0.36
        share = f"{row.now:.1%}" if row.before is None else f"{row.before:.1%} → {row.now:.1%}"
        canvas.text(left, base, shown[row.name], style, hover=row.name)
        canvas.text(
            left + column_width, base, share if shows_change else f"{row.now:.1%}", f"{style} soft".strip(), "end"
        )
        if row.paint:
            _bar(
                canvas,
                row,
                x=left + label_width,
                y=y + 4,
                width=room,
                height=height - 8,
                largest=largest,
                tooltip=f"{row.name}: {share}",
            )
    return top + lines * height


def _bar(
    canvas: Canvas, row: ShareBar, x: float, y: float, width: float, height: float, largest: float, tooltip: str
) -> None:
    canvas.bar(x, y, width, height, 'class="track"')
    thin = 0.0
    if row.before is not None:
        thin = height / 3
        canvas.bar(x, y, width * row.before / largest, thin, 'class="was"', tooltip)
    canvas.bar(x, y + thin, width * row.now / largest, height - thin, row.paint, tooltip)


def _summed(rows: Sequence[ShareBar]) -> Sequence[ShareBar]:
    """Return at most `ROWS` bars. The smallest, or those that changed least, are merged into "N others"."""
    if len(rows) <= ROWS:
        return rows
    ranked = sorted(rows, key=lambda row: (-abs(row.now - (row.before or 0.0)), -row.now, row.name))
    kept = sorted(ranked[: ROWS - 1], key=lambda row: row.name)
    rest = ranked[ROWS - 1 :]
    before = None if rows[0].before is None else sum(row.before or 0.0 for row in rest)
    return [*kept, ShareBar(f"{len(rest)} others", before, sum(row.now for row in rest), "")]


def _rings(canvas: Canvas, plan: Plan, paints: Mapping[str, str], top: float) -> float:
    """Draw the moving ranges by their old nodes (inner ring) and new nodes (outer). Return the y of the bottom."""
    centre = (CENTRE_X, top + OUTER + 4)
    inner = OUTER - 56
    outer = OUTER - 18
    width = 36
    canvas.circle(centre, inner, width, "stays")
    canvas.circle(centre, outer, width, "stays")
    olds: defaultdict[str, list[Span]] = defaultdict(list)
    news: defaultdict[str, list[Span]] = defaultdict(list)
    for move, spans in _spans(_moving(plan.steps)).items():
        if move is not None:
            olds[move[0]] += spans
            news[move[1]] += spans
    for radius, spans_by_node, verb in ((inner, olds, "gives"), (outer, news, "gets")):
        for name, spans in sorted(spans_by_node.items()):
            canvas.arcs(centre, radius, width, spans, paints[name], f"{name} {verb}")
    _middle(canvas, centre, f"{plan.moved:.1%}", "of the keys move" if plan.replicas == 1 else "of the copies move")
    y = centre[1] + OUTER + 26
    canvas.text(centre[0], y, "inner ring: before · outer ring: after", "small soft", "middle")
    canvas.text(centre[0], y + 16, "coloured arcs are data that moves; each colour is a node", "small soft", "middle")
    return y + 16


def _moving(steps: Iterable[Step]) -> Iterator[tuple[int, tuple[str, str] | None]]:
    # Yield the end of each arc, with its old and its new node, or None if its keys stay.
    end = -1
    for step in steps:
        # A range is in `steps` once for each replica that moves.
        if isinstance(step, RangeStep) and step.first > end:
            if step.first > end + 1:
                yield step.first - 1, None
            yield step.last, (loser(step), step.target)
            end = step.last
    if end < CIRCLE - 1:
        yield CIRCLE - 1, None


def _spans[Owner: Hashable](arcs: Iterable[tuple[int, Owner]]) -> dict[Owner, list[Span]]:
    """Merge adjacent arcs of a hash ring that have the same owner. Return each owner's arcs, with their start and end
    as fractions of the circle.
    """
    whole = list(arcs)
    spans: defaultdict[Owner, list[Span]] = defaultdict(list)
    start = 0.0
    for last, owner in whole if len(whole) <= SLICES else _sliced(whole):
        stop = (last + 1) / CIRCLE
        if spans[owner] and spans[owner][-1][1] == start:
            spans[owner][-1] = (spans[owner][-1][0], stop)
        else:
            spans[owner].append((start, stop))
        start = stop
    return spans


def _sliced[Owner: Hashable](arcs: Sequence[tuple[int, Owner]]) -> Iterator[tuple[int, Owner]]:
    # Each of `SLICES` equal slices gets one owner. Rounding errors carry over, so each keeps about its true share.
    owed: Counter[Owner] = Counter()
    index = start = 0
    for number in range(1, SLICES + 1):
        end = CIRCLE * number // SLICES - 1
        size = end - start + 1
        while start <= end:
            last, owner = arcs[index]
            owed[owner] += min(last, end) - start + 1
            start = min(last, end) + 1
            index += last <= end
        owner = max(owed, key=owed.__getitem__)
        owed[owner] -= size
        yield end, owner


def _flow(
    canvas: Canvas, plan: Plan, shares: Mapping[str, tuple[float, float]], paints: Mapping[str, str], top: float
) -> float:
    """Draw a flow diagram of how much data a rebalancing plan moves, from the old nodes on the left to
    the new nodes on the right.
    """
    moves: Counter[tuple[str, str]] = Counter()
    for step in plan.steps:
        moves[loser(step), step.target] += step.size
    unit = plan.moved / moves.total() if moves else 0.0
    moving: Counter[str] = Counter()
    for (old, new), size in moves.items():
        moving.update({old: size, new: size})
    kept = sorted(shares, key=lambda name: (-moving[name], -max(shares[name]), name))
    kept = sorted(kept if len(kept) <= FLOWS else kept[: FLOWS - 1])
    others = f"{len(shares) - len(kept)} others"
    group = {name: name if name in kept else others for name in shares}
    flows: defaultdict[tuple[str, str], float] = defaultdict(float)
    stays = {name: was if now else 0.0 for name, (was, now) in shares.items()}
    for (old, new), size in moves.items():
        flows[group[old], group[new]] += size * unit
        stays[old] -= size * unit
    for name, share in stays.items():
        flows[group[name], group[name]] += max(0.0, share)
    order = [*kept, others] if len(kept) < len(shares) else kept
    return _paint_flows(canvas, order, flows, {**paints, others: 'class="was"'}, top)


class _FlowSide(NamedTuple):
    """The column of the nodes before or after a change: the height and the y of each node's bar."""

    heights: dict[str, float]
    tops: dict[str, float]


def _flow_side(order: Sequence[str], flows: Flows, side: int, scale: float, top: float) -> _FlowSide:
    """Stack the nodes from ``top`` down. ``side`` is 0 for those that the flows leave, and 1 for those they reach."""
    heights = {name: sum(size for pair, size in flows.items() if pair[side] == name) * scale for name in order}
    tops: dict[str, float] = {}
    y = top
    for name in order:
        tops[name] = y
        y += heights[name] + (FLOW_GAP if heights[name] else 0)
    return _FlowSide(heights, tops)


def _paint_flows(canvas: Canvas, order: Sequence[str], flows: Flows, paints: Mapping[str, str], top: float) -> float:
    """Draw the nodes of ``order`` in two columns, and a ribbon for each flow. Return the y of the bottom."""
    scale = (FLOW_HEIGHT - FLOW_GAP * (len(order) - 1)) / (sum(flows.values()) or 1.0)
    columns_top = top + 20
    bottom = columns_top + FLOW_HEIGHT
    before = _flow_side(order, flows, side=0, scale=scale, top=columns_top)
    after = _flow_side(order, flows, side=1, scale=scale, top=columns_top)
    canvas.text(FLOW_LEFT + 7, top + 8, "before", "small soft", "middle")
    canvas.text(FLOW_RIGHT - 7, top + 8, "after", "small soft", "middle")
    # What stays is drawn first, so that what moves lies on top.
    for ribbon in sorted(_ribbons(flows, scale, before, after), key=lambda ribbon: ribbon.old != ribbon.new):
        share = flows[ribbon.old, ribbon.new]
        if ribbon.old == ribbon.new:
            paint = 'class="track"'
            tooltip = f"{ribbon.old} keeps {share:.2%}"
        else:
            paint = f'{paints[ribbon.new]} fill-opacity="0.8"'
            tooltip = f"{ribbon.old} → {ribbon.new}: {share:.2%}"
        canvas.ribbon((FLOW_LEFT + 14, ribbon.old_y), (FLOW_RIGHT - 14, ribbon.new_y), ribbon.height, paint, tooltip)
    labels = fitted(order, FLOW_LEFT - 8 - LEFT / 2, 11)
    columns = (before, FLOW_LEFT, FLOW_LEFT - 8, "end"), (after, FLOW_RIGHT - 14, FLOW_RIGHT + 8, "start")
    for side, x, label_x, align in columns:
        shown = [name for name in order if side.heights[name] > 0]
        middles = apart([side.tops[name] + side.heights[name] / 2 for name in shown], 14, columns_top, bottom)
        for name, y in zip(shown, middles, strict=True):
            canvas.bar(x, side.tops[name], 14, side.heights[name], paints[name], name)
            canvas.text(label_x, y + 4, labels[name], "small", align, hover=name)
    return bottom


class _Ribbon(NamedTuple):
    """One flow as it is drawn: its two nodes, and the y of its upper edge at each."""

    old: str
    new: str
    old_y: float
    new_y: float
    height: float


def _ribbons(flows: Flows, scale: float, before: _FlowSide, after: _FlowSide) -> Iterator[_Ribbon]:
    """Yield a ribbon for each flow. Those of one node lie below each other on its bar."""
    next_old_y = dict(before.tops)
    next_new_y = dict(after.tops)
    for old in before.tops:
        for new in after.tops:
            height = flows.get((old, new), 0.0) * scale
            if height > 0:
                yield _Ribbon(old, new, next_old_y[old], next_new_y[new], height)
                next_old_y[old] += height
                next_new_y[new] += height


def apart(places: Sequence[float], least: float, low: float, high: float) -> list[float]:
    """Return the ascending ``places`` of labels, moved at least ``least`` apart, and between ``low`` and ``high``."""
    moved: list[float] = []
    for place in places:
        moved.append(max(place, low, moved[-1] + least if moved else low))
    limit = high
    for index in reversed(range(len(moved))):
        moved[index] = min(moved[index], limit)
        limit = moved[index] - least
    return moved
