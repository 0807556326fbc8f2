"""Measure the one contest that `holdfast choose lock` quotes, on the engines that it can recommend."""

from collections.abc import Mapping
from typing import NamedTuple

from ..common import pages, shipped
from ..common.parts import Origin, say
from ..common.tables import table
from ..peers import engine
from .page import FEW
from .report import contest_title, median
from .workloads import Effort, available, contests

ENGINES = ("redis", "quorum", "zookeeper", "etcd", "postgres", "file")
COLUMNS = ("hand-overs/s", "max ms")
PLACE = "choose"


class Contest(NamedTuple):
    """A row for each lock, with its name and `COLUMNS`, and why other locks are missing."""

    rows: list[list[str]]
    left_out: list[str]


def measure(name: str, effort: Effort) -> Contest:
    """Start a server of the engine ``name``, and let each lock that runs on it compete."""
    of = engine(name)
    left_out: list[str] = []
    # `choose` leaves out holdfast's variants, and the locks that need another engine.
    quoted = [peer for peer in of.peers if peer.use != "pair" and not peer.at]
    quoted = [peer for peer in quoted if peer.name == "holdfast" or not peer.name.startswith("holdfast")]
    with of.serve() as url:
        urls = {name: url}
        peers = available(of._replace(peers=tuple(quoted)), urls, left_out.append)
        found = contests(of, urls, peers, effort._replace(contests=(FEW,), queue_contests=()), say, left_out.append)
    rows = [[lock, *(median(figures, column) for column in COLUMNS)] for lock, figures in found[FEW].items()]
    return Contest(rows, left_out)


def figures(found: Mapping[str, Contest]) -> str:
    """Return one table for all engines."""
    rows = [[f"{engine(name).title}: {lock}", *cells] for name in found for lock, *cells in found[name].rows]
    left_out = "".join(f"\nLeft out on {line}\n" for contest in found.values() for line in contest.left_out)
    return table(["", *COLUMNS], rows) + left_out


def publish(found: Mapping[str, Contest], origin: Origin) -> None:
    pages.write("locks", {PLACE: f"{figures(found)}\n{origin}"}, owns=lambda place: place == PLACE)
    sections = [
        f"## {engine(name).title}\n\n### {contest_title(*FEW)}\n\n{table(['', *COLUMNS], contest.rows)}"
        for name, contest in found.items()
    ]
    shipped.ship("locks", origin, "\n".join(sections))
