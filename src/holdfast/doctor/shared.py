"""The checks that several engines share: whether enough servers answer, and whether their clocks are right.

| check | severity | finding |
| --- | --- | --- |
| reachable | unsafe | Too few servers reply to form a quorum. |
| reachable | risky | Some servers do not reply. |
| clock | risky | A server's clock differs from this machine's by more than a second. |
| scope | note | The engine is ``memory://``, whose locks other processes cannot see. |
"""

from collections.abc import Sequence
from dataclasses import replace

from .._util.numbers import duration
from ..engines.common.facts import NodeFacts
from .findings import Finding, Findings, fine, note, risky, unsafe


def reachable(nodes: Sequence[NodeFacts], enough: int = 1) -> Findings:
    """Report unreachable servers: as unsafe if fewer than ``enough`` are left, and else as risky."""
    away = [node for node in nodes if node.trouble]
    if not away:
        return
    reasons = "; ".join(node.trouble for node in away)
    what = f"{len(away)} of {len(nodes)} servers could not be reached: {reasons}"
    fix = "start the unreachable servers, or remove them from the URL"
    if len(nodes) - len(away) < enough:
        finding = unsafe(what, f"locks need {enough} servers, so no lock can be acquired", fix)
    else:
        finding = risky(what, "locks still work, but there is less margin for further server failures", fix)
    yield replace(finding, where=tuple(node.where for node in away))


def even(size: int, what: str) -> Finding:
    """Return the note for an even ``size``: one voter fewer would tolerate as much. ``what`` is a plural noun."""
    return note(
        f"there is an even number of {what}: {size}",
        f"a majority must be running, so {size} {what} tolerate no more failures than {size - 1} would",
        f"use an odd number of {what}",
    )


def majority(size: int, named: int, what: str) -> Findings:
    """Report how many failures ``size`` voters tolerate, and whether the URL, which has ``named`` of them, lists all.

    ``what`` is a plural noun for them, such as "members".
    """
    if size == 1:
        why = "while it is down, no lock can be acquired; if its disk is lost, so are all locks and cells"
        yield note(f"there is only one {what.removesuffix('s')}", why, f"run a cluster of three {what}")
        return
    if size % 2 == 0:
        yield even(size, what)
    if named < size:
        why = (
            "this client only connects to the servers in the URL. If those fail, it cannot use locks, even if "
            "the rest of the cluster still works"
        )
        yield risky(f"the URL names only {named} of {size} {what}", why, f"name all {what} in the URL")
    elif size % 2:
        yield fine(f"{size} {what}: {(size - 1) // 2} may fail")


MAX_OFFSET_S = 1.0
"""Clocks that NTP synchronises differ by some milliseconds only."""


def clock(nodes: Sequence[NodeFacts], why: str) -> Findings:
    """Report each clock that is certainly more than `MAX_OFFSET_S` off. ``why`` says what that does."""
    read = [(node.where, node.clock) for node in nodes if node.clock is not None]
    off = [(where, reading) for where, reading in read if abs(reading.offset_s) - reading.within_s > MAX_OFFSET_S]
    if read and not off:
        most_s = max(abs(reading.offset_s) + reading.within_s for _, reading in read)
        yield fine(f"the clocks of servers and this machine differ by {duration(most_s)} at most")
    for where, reading in off:
        direction = "ahead of" if reading.offset_s > 0 else "behind"
        what = f"the server's clock is {duration(abs(reading.offset_s))} {direction} this machine's"
        fix = "one of the two clocks is wrong: run chrony or systemd-timesyncd on both machines"
        yield replace(risky(what, why, fix), where=(where,))
