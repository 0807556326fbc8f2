"""The status as tables for a terminal. Long tables are cut, and say how many rows are left out."""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice

from rich.cells import cell_len, set_cell_size
from rich.console import Group as Lines
from rich.console import RenderableType
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from ..._printable import printable_address, printable_name
from ..._util.numbers import count
from ...model import MARK, NEVER_EXPIRES_S, PLAIN_LOCK, ClaimView, Snapshot
from ..status.holders import BARRIER, LinkedLock, as_shown, limit_of
from ..status.listing import NONE, LockTotals, is_end_known, is_rate_limit, may_include_wait, shown_owner
from ..status.members import ALIVE, MemberStatus
from ..status.overview import RESTARTING, ElectionStatus, Failover, GroupStatus, Overview
from ..status.pages import MOST_MARKS
from ..status.partitions import MemberPartitions, PartitionsStatus, PartitionStatus
from ..status.recovery_delay import DelayStatus, PastDelay
from .formatting import clock, exact, short, span
from .output import printable
from .tables import fits, fitted, grouped, plain_table

ROWS = 20
"""The most rows in a table, without --all."""

WHOLE = frozenset({"since", "lease", "lease ends in", "token", "took", "when", "last save"})
"""The columns of times and tokens, which are kept on one line."""

NARROW = 90
"""If the terminal is narrower than this, tables show only the most important columns."""

FAILOVERS = 5
"""How many failovers are shown."""

MANY = 1000
"""If this many locks are left out, a hint says how to filter them by name."""

RATE_COLUMNS = ("name", "calls", "limit", "waiting")


class StatusTables:
    """The tables for a terminal of ``width`` characters, with at most ``rows`` rows each, or all if that is None.

    While locks are held back, only its own process knows whether an admitted claim holds its lock.
    """

    def __init__(
        self,
        width: int,
        rows: int | None = ROWS,
        *,
        is_held_back: bool = False,
        past_delays: Sequence[PastDelay] = (),
        now: float = 0.0,
        times_waits: bool = True,
        shows_renewals: bool = True,
    ) -> None:
        self._is_held_back = is_held_back
        self._past_delays = past_delays
        self._now = now
        self._linked: set[str] = set()  # the names of the linked locks that have been shown
        self._times_waits = times_waits
        self._shows_renewals = shows_renewals
        self.width = width - 2  # less the indentation
        self.wide = width >= NARROW
        self.rows = rows
        self._claim_columns = ("kind", "name", "who", "state", "since", *["lease ends in"] * self.wide, "token")

    @classmethod
    def for_view(cls, view: Overview, width: int, rows: int | None) -> StatusTables:
        """Create tables that show only what the engine of ``view`` can know."""
        return cls(
            width,
            rows,
            is_held_back=view.delay is not None,
            past_delays=view.past_delays,
            now=view.at,
            times_waits=view.times_waits,
            shows_renewals=view.shows_renewals,
        )

    def sections(self, view: Overview) -> Iterator[RenderableType]:
        """Yield each section that is not empty, with its title."""
        last = view.failovers[:FAILOVERS]
        locks, rates = self._locks_and_rates(view.locks)
        for title, is_present, part in (
            ("elections", view.elections, self.elections(view.elections)),
            ("groups", view.groups, self.groups(view.groups)),
            ("partitions", view.partitions, self.partitions(view.partitions, view.at)),
            ("locks", locks, self.locks(locks, view.unseen, has_more_marks=view.has_more_marks)),
            ("rate limits", rates, self.rate_limits(rates, view.unseen.rate_limits)),
            ("last failovers", last, self.failovers(last)),
        ):
            if is_present:
                yield Lines(Text(title, style="bold"), *(indented(line) for line in part))

    def elections(self, elections: Sequence[ElectionStatus]) -> Iterator[RenderableType]:
        table = self._table("name", "who", "state", "since", "lease", "token", wide=("payload",))
        shown, rest = self._bounded([(election, member) for election in elections for member in election.members])
        for election, member in shown:
            leads = member is election.leader
            since_s = election.since_s if leads else member.claim.age_s
            state = _state_of_leader(election) if leads else "stands by"
            payload = election.payload if leads else b""
            left = lease(member) if self._shows_renewals else "unknown"
            cells = state, "unknown" if since_s is None else span(since_s), left, str(member.claim.token)
            self._row(table, election.name, member, *cells, wide=(short(payload),))
            if state == RESTARTING:
                table.rows[-1].style = "yellow"
        if shown:
            yield self._grouped(table, "name")
        yield from _more(rest, "candidate")
        for election in elections:
            if election.leader is None:
                yield Text(f"nobody leads {printable_name(election.name)}", style="red")

    def groups(self, groups: Sequence[GroupStatus]) -> Iterator[RenderableType]:
        table = self._table("name", "who", "health", "since", "token", wide=("payload",))
        shown, rest = self._bounded([(group, member) for group in groups for member in group.members])
        for group, member in shown:
            cells = health(member), span(member.claim.age_s), str(member.claim.token)
            self._row(table, group.name, member, *cells, wide=(short(member.claim.payload),))
        if shown:
            yield self._grouped(table, "name")
        yield from _more(rest, "member")
        for group in groups:
            if not group.members:
                yield Text(f"{printable_name(group.name)} has no members", style="red")

    def partitions(self, sets: Sequence[PartitionsStatus], now: float) -> Iterator[RenderableType]:
        for partitions in sets:
            yield Text(printable_name(partitions.name) + ": " + state_of(partitions))
            has_loads = any(portion.load is not None for portion in partitions.portions)
            numbers = ("owns", "should own", *["load"] * has_loads, "last save", "refused")
            table = self._table("member", "health", *numbers, wide=("process",), right=numbers)
            shown, rest = self._bounded(partitions.portions)
            for portion in shown:
                should = f"{portion.wanted:,}" if partitions.epoch else ""
                cells = [printable(portion.name), state(portion), f"{portion.owned:,}", should]
                cells += [_load(portion.load)] if has_loads else []
                cells += _saves(portion, now)
                table.add_row(*cells, *((printable(portion.owner),) if self.wide else ()))
            yield indented(fitted(table, self.width - 2))
            yield from _more(rest, "member")
            if self.rows is None:
                yield indented(fitted(_places(partitions.places), self.width - 2))
            else:
                for place in islice(_unsettled(partitions), 3):
                    yield indented(Text(place))

    def locks(
        self, locks: Sequence[Snapshot], unseen: LockTotals = NONE, *, has_more_marks: bool = False
    ) -> Iterator[RenderableType]:
        """Yield a table of claims, and a sentence on each lock with waiters. ``unseen`` counts the locks not read."""
        table = self._table(*self._claim_columns)
        busiest_first = sorted(locks, key=lambda lock: len(lock.waiting), reverse=True)
        shown, rest = self._bounded([(lock, claim) for lock in busiest_first for claim in lock.claims])
        for lock, claim in shown:
            table.add_row(*self._cells(lock, claim))
        yield self._grouped(table, "kind", "name")
        yield from _more(rest + unseen.admitted + unseen.waiting, "claim")
        if has_more_marks:
            yield Text(f"Only {MOST_MARKS} records of once are counted. For all: holdfast status {MARK}:")
        if unseen.locks >= MANY:
            waiting = unseen.waiting + sum(len(lock.waiting) for lock in locks)
            yield Text(
                f"{unseen.locks + len(locks):,} locks in all; {waiting:,} claims are waiting. To show "
                "only some locks, give the start of their names: holdfast status lock:NAME"
            )
        waited_for, _ = self._bounded([lock for lock in busiest_first if lock.waiting])
        yield from (Text(self._waits(lock)) for lock in waited_for)
        if waited_for:
            yield Text("Callers that wait inside a client are not counted.")

    def rate_limits(self, rates: Sequence[Snapshot], unseen: int) -> Iterator[RenderableType]:
        table = self._table(*RATE_COLUMNS, right=RATE_COLUMNS[1:])
        shown, rest = self._bounded(sorted(rates, key=lambda rate: -sum(c.weight for c in rate.claims) / rate.capacity))
        for rate in shown:
            table.add_row(*_rate_cells(rate))
        yield fitted(table, self.width)
        yield from _more(rest + unseen, "rate limit")

    def more_locks(self, page: Sequence[Snapshot]) -> Iterator[str]:
        """Yield the same as `locks` and `rate_limits` in plain lines, which is much faster than tables of ``rich``."""
        # The other half of a linked lock may have been on an earlier page.
        page = [lock for lock in page if not (isinstance(lock, LinkedLock) and lock.name in self._linked)]
        locks, rates = self._locks_and_rates(page)
        yield from _plain(self._claim_columns, [self._cells(lock, claim) for lock in locks for claim in lock.claims])
        yield from ("  " + self._waits(lock) for lock in locks if lock.waiting)
        yield from _plain(("rate limit", *RATE_COLUMNS[1:]), [_rate_cells(rate) for rate in rates])

    def _locks_and_rates(self, found: Sequence[Snapshot]) -> tuple[list[Snapshot], list[Snapshot]]:
        self._linked |= {lock.name for lock in found if isinstance(lock, LinkedLock)}
        locks = as_shown(snapshot for snapshot in found if not is_rate_limit(snapshot))
        rates = [snapshot for snapshot in found if is_rate_limit(snapshot)]
        return locks, rates

    def _cells(self, lock: Snapshot, claim: ClaimView) -> tuple[str, ...]:
        state = "holds" if claim.admitted else "waits"
        if claim.admitted and self._is_held_back:
            state = "admitted"
        if claim.admitted and (limit := limit_of(lock)):
            state += f", limit {limit:,}"
        if lock.kind == MARK:
            state = printable(lock.name.partition(":")[0])
        if not self._is_time_known(lock, claim):
            since = "unknown"
        elif state == "waits":
            since = span(claim.age_s)
        else:
            since = self._held(lock, claim)
        ends_in = self._ends_in(lock, claim)
        cells = lock.kind, printable_name(lock.name), printable(shown_owner(lock.kind, claim.owner)), state, since
        return (*cells, *[ends_in] * self.wide, str(claim.token))

    def _is_time_known(self, lock: Snapshot, claim: ClaimView) -> bool:
        if lock.kind == PLAIN_LOCK and not claim.token:  # redis-py's own class stores neither a time nor a token
            return False
        return not (self._is_held_back and claim.admitted and lock.kind != MARK)

    def _ends_in(self, lock: Snapshot, claim: ClaimView) -> str:
        if not is_end_known(lock, shows_renewals=self._shows_renewals):
            return "unknown"
        never_ends = lock.kind == PLAIN_LOCK and claim.remaining_s >= NEVER_EXPIRES_S
        return "never" if never_ends else span(claim.remaining_s)

    def _held(self, lock: Snapshot, claim: ClaimView) -> str:
        """Return how long ``claim`` has held ``lock``."""
        if lock.kind == MARK:
            return span(claim.held_s)
        if may_include_wait(claim, times_waits=self._times_waits):
            return f"at most {span(claim.held_s)}"
        for delay in self._past_delays:
            if delay.after < self._now - claim.held_s < delay.until:
                return f"at least {span(self._now - delay.until)}"
        return span(claim.held_s)

    def _waits(self, lock: Snapshot) -> str:
        """Return a line that says how many wait for ``lock`` and since when, and who holds it."""
        waiting = lock.waiting
        holding = lock.admitted
        first_s = max(claim.age_s for claim in waiting)
        verb = "waits" if len(waiting) == 1 else "wait"
        longest = f" for {span(first_s)}" if len(waiting) == 1 else f", the first for {span(first_s)}"
        text = f"{len(waiting):,} {verb} for {lock.kind}:{printable_name(lock.name)}{longest}"
        if lock.kind == BARRIER:
            return f"{text}; it opens for {lock.capacity:,}"
        if not holding:
            return f"{text}; nobody holds it now"
        oldest = max(holding, key=lambda claim: claim.held_s)
        others = f" and {len(holding) - 1:,} more" if len(holding) > 1 else ""
        relation = "first is" if self._is_held_back else "held by"
        held = f" (for {self._held(lock, oldest)})" if self._is_time_known(lock, oldest) else ""
        return f"{text}; {relation} {printable(oldest.owner)}{held}{others}"

    def failovers(self, failovers: Sequence[Failover]) -> Iterator[RenderableType]:
        """Yield a table of failovers. It has the columns "why" and "by" only if there is room for them."""
        table = self._table("when", "where", "what", "took", "why", "by", right=("took",))
        for failover in failovers:
            change = failover.change
            cells = change.what, _took(failover), change.why, change.by
            table.add_row(
                clock(failover.at, date=self.wide), printable_address(failover.address), *map(printable, cells)
            )
        while table.columns[-1].header != "took" and not fits(table, self.width):
            table.columns.pop()
        yield grouped(table, self.width, "where")

    def _grouped(self, table: Table, *naming: str) -> RenderableType:
        return fitted(table, self.width) if self.wide else grouped(table, self.width, *naming)

    def _table(self, *columns: str, wide: Sequence[str] = (), right: Sequence[str] = ()) -> Table:
        table = plain_table(*columns, *(wide if self.wide else ()), numbers=right)
        for column in table.columns:
            column.no_wrap = column.header in WHOLE
        return table

    def _row(self, table: Table, name: str, member: MemberStatus, *cells: str, wide: Sequence[str]) -> None:
        style = "" if member.health == ALIVE else "yellow"
        row = (printable_name(name), printable(member.claim.owner), *cells, *(wide if self.wide else ()))
        table.add_row(*row, style=style)

    def _bounded[T](self, things: Sequence[T]) -> tuple[Sequence[T], int]:
        """Return those that a table has room for, and the number of the others."""
        if self.rows is None or len(things) <= self.rows:
            return things, 0
        return things[: self.rows], len(things) - self.rows


def delay_notice(delay: DelayStatus, now: float) -> str:
    """Return the lines that say why locks are held back, until when, and how to end that."""
    left_s = delay.until - now
    until = clock(delay.until, date=left_s > 3600)
    return (
        f"locks are held back until {until} at the latest ({span(left_s)} more), because {printable(delay.why)}\n"
        "  A forgotten holder may still be at work. An admitted claim may be waiting for that time.\n"
        "  If you know that no such holder is at work, end the wait: holdfast evict --pause"
    )


def indented(part: RenderableType) -> RenderableType:
    return Padding(part, (0, 0, 0, 2), expand=False)


def _rate_cells(rate: Snapshot) -> tuple[str, ...]:
    """Return the cells of `RATE_COLUMNS`."""
    name = rate.name.partition(":")[2]
    calls = sum(claim.weight for claim in rate.admitted)
    return printable_name(name), f"{calls:,}", f"{rate.capacity:,}", f"{len(rate.waiting):,}"


def _plain(columns: tuple[str, ...], rows: list[tuple[str, ...]]) -> Iterator[str]:
    rows = [columns, *rows] if rows else []
    widths = [max(map(cell_len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  " + "  ".join(map(set_cell_size, row, widths, strict=False)).rstrip()


def _more(rest: int, what: str) -> Iterator[RenderableType]:
    """Yield a line about rows that a table leaves out, such as ``… and 7 more members``."""
    if rest:
        yield Text(f"\N{HORIZONTAL ELLIPSIS} and {count(rest, f'more {what}')} (--all lists them)")


def lease(member: MemberStatus) -> str:
    """Return ``12 s left``, or ``3 s left: suspect`` if the renewal is late."""
    return f"{span(member.claim.remaining_s)} left{'' if member.health == ALIVE else ': ' + member.health}"


def health(member: MemberStatus) -> str:
    if member.health == ALIVE:
        return ALIVE
    return f"{member.health}: {span(member.claim.remaining_s)} of its lease left"


def state(portion: MemberPartitions) -> str:
    if portion.member is not None:
        return health(portion.member)
    if portion.state == "away":
        return "away: waited for"
    return "gone: its leases run out" if portion.state == "gone" and portion.owned else portion.state


def _saves(portion: MemberPartitions, now: float) -> tuple[str, str]:
    """Return how long ago a member last saved a checkpoint, and how many of its saves were refused."""
    if portion.saves is None:
        return ("unknown", "unknown") if portion.member else ("", "")
    saved_at = portion.saves.saved_at
    return "none yet" if saved_at is None else f"{span(max(0.0, now - saved_at))} ago", f"{portion.saves.refused:,}"


def state_of(partitions: PartitionsStatus) -> str:
    """Return a line such as ``62 of 64 owned, 2 without an owner``."""
    owned = sum(1 for place in partitions.places if place.owner)
    parts = [
        f"all of {partitions.count:,} owned"
        if owned == partitions.count
        else f"{owned:,} of {partitions.count:,} owned"
    ]
    if handed := len(partitions.handed_over):
        parts.append(f"{handed:,} between two owners")
    if held_back := len(partitions.held_back):
        parts.append(f"{held_back:,} may be held back")
    if unowned := len(partitions.unowned) - held_back:
        parts.append(f"{unowned:,} without an owner")
    return ", ".join(parts)


def _unsettled(partitions: PartitionsStatus) -> Iterator[str]:
    """Yield lines on the partitions that were declined, have no owner, or are changing owner."""
    for partition, names in partitions.declined.items():
        yield f"partition {partition} was declined by {printable(', '.join(names))}"
    places = [place for place in partitions.places if not place.is_held_back]
    moves = Counter((place.owner, place.wanted) for place in places if place.handing_over or not place.owner)
    for (owner, wanted), number in moves.most_common():
        to = f" to go to {printable(wanted)}" if wanted and wanted != owner else ""
        yield f"{count(number, 'partition')} {'of ' + printable(owner) if owner else 'without an owner'}{to}"


def _places(places: Sequence[PartitionStatus]) -> Table:
    """Return a table of each partition's owner, and its next one if it is moving."""
    has_loads = any(place.load is not None for place in places)
    table = plain_table("partition", "who", "should own", "token", *(["load"] if has_loads else []))
    for place in places:
        wanted = place.wanted if place.wanted != place.owner else ""
        token = str(place.claim.token) if place.claim else ""
        load = [_load(place.load)] if has_loads else []
        table.add_row(str(place.partition), printable(place.owner), printable(wanted), token, *load)
    return table


def _load(load: float | None) -> str:
    if load is None:
        return ""
    return f"{load:.3g}" if load < 100 else f"{load:,.0f}"


def story(failover: Failover) -> Iterator[str]:
    """Yield the lines on one failover: its reason, its steps and its duration."""
    change = failover.change
    yield f"{printable_address(failover.address)}: {printable(change.what)}"
    for label, text in (("why", change.why), ("by", change.by)):
        if text:
            yield f"  {label:4}{printable(text)}"
    before: float | None = None
    for step in change.steps:
        after = "" if before is None else f"+{exact(step.at - before)}"
        yield f"  {clock(step.at, date=True, millis=True)}  {after:>9}  {printable(step.what)}"
        before = step.at
    yield f"  took: {_took(failover)}"


def _state_of_leader(election: ElectionStatus) -> str:
    if election.since_s is None:  # it has not recorded that it leads, and may have died
        return "admitted"
    return printable(election.state) or "leads"


def _took(failover: Failover) -> str:
    if failover.is_unfinished:
        return "unfinished"
    return "unknown" if failover.took_s is None else exact(failover.took_s)
