"""Format the capacities and costs, and put the figures into bench/results/choosing.md."""

import re
from collections.abc import Mapping

from ..common import pages
from ..common.tables import brief, table
from .costs import WRITES_PER_S, Costs
from .model import capacity, members

PAGE = pages.FOLDER / "choosing.md"
TITLES = {
    "sqlite": "SQLite", "redis": "Redis", "quorum": "Redis quorum", "postgres": "PostgreSQL", "etcd": "etcd",
    "zookeeper": "ZooKeeper", "mysql": "MySQL", "mongodb": "MongoDB", "kubernetes": "Kubernetes", "consul": "Consul",
    "dynamodb": "DynamoDB", "s3": "S3",
}  # fmt: skip


def capacities(found: Mapping[str, Costs]) -> str:
    """Return the table of capacities. It names the causes in the order of the columns."""
    rows = []
    for name, costs in found.items():
        limits = capacity(name, costs)
        amounts = [_rounded(limit.amount) for limit in limits] + [_rounded(members(name, costs))]
        if name == "sqlite":  # its clients share one machine, whose size limits them long before their renewals do
            amounts[0] = "–"
        rows.append([TITLES[name], ", ".join(dict.fromkeys(limit.cause for limit in limits)), *amounts])
    return table(["engine", "bottleneck", "clients", "held locks", "acquisitions/s", "members"], rows, words=2)


def _rounded(amount: float | None) -> str:
    return "–" if amount is None else f"{float(f'{round(amount):.2g}'):,.0f}"


def details(found: Mapping[str, Costs]) -> str:
    """Return the table of the costs behind the capacities."""
    rows = []
    for name, costs in found.items():
        if name in WRITES_PER_S:
            cells = [*(f"{time_s * WRITES_PER_S[name]:.1f} writes" for time_s in costs[:3]), "–", "–"]
        else:
            cells = [
                *(f"{brief(time_s * 1e6)} µs" for time_s in costs[:3]),
                *(f"{max(0, size):,.0f}" for size in costs[3:5]),
            ]
        rows.append([TITLES[name], *cells, f"{costs.connections:.1f}"])
    return table(["", "acquisition", "renewal", "in a batch", "bytes a lock", "bytes a client", "connections"], rows)


def shares(on_ring: Mapping[int, float], in_cluster: float) -> str:
    """Return the sentence with the busiest server's share. ``on_ring`` has it for each number of servers."""
    counts, percents = ", ".join(map(str, on_ring)), ", ".join(f"{share:.0%}" for share in on_ring.values())
    return (
        f"With {counts} Redis servers, the busiest one does {percents} of the work; "
        f"in a cluster of three, {in_cluster:.0%}.\n"
    )


def written(page: str, marker: str, text: str) -> str:
    """Return ``page`` with ``text`` between ``<!-- marker -->`` and the next ``<!-- end -->``."""
    page, found = re.subn(rf"(?s)(?<=<!-- {marker} -->\n).*?(?=<!-- end -->)", lambda _: f"\n{text}\n", page, count=1)
    if not found:
        raise ValueError(f"{PAGE} lacks the line <!-- {marker} -->")
    return page
