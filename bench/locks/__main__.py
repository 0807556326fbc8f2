"""Compare holdfast's locks with those of other libraries: ``python -m bench locks``.

A full run writes locks.md, servers.md and waiting.md in bench/results, and the figures of other locks that
`holdfast choose` shows. `bench.common.parts` has the options.
"""

import argparse
import contextlib
import functools
import re
import sys
from collections.abc import Callable

from .. import rate_limits
from ..common import aims, pages, parts
from ..common.parts import Origin, Results, say
from ..peers import ENGINES, NOT_HERE, engine, java
from ..server_cost import costs
from ..server_cost import page as server_page
from ..server_cost.servers import KINDS
from . import distant, for_choose, kubernetes, leases, new_names, report, slow_commits, targets, waiting
from . import page as lock_page
from .workloads import QUICK, Effort, available, contests, pairs, round_trips

LIBRARIES = (
    "redis",
    "python-redis-lock",
    "pottery",
    "sherlock",
    "tooz",
    "kazoo",
    "etcd3gw",
    "psycopg",
    "filelock",
    "portalocker",
    "fasteners",
    "pymysql",
    "kubernetes",
    "limits",
)


def measure(name: str, effort: Effort) -> report.Found:
    """Start a server of the engine ``name``, and measure every lock on it."""
    of = engine(name)
    left_out: list[str] = []

    def leave_out(line: str) -> None:
        say(line)
        left_out.append(line)

    with contextlib.ExitStack() as stack:
        urls = {name: stack.enter_context(of.serve())}
        for other in {peer.at for peer in of.peers if peer.at}:
            with contextlib.suppress(*NOT_HERE):
                urls[other] = stack.enter_context(engine(other).serve())
        url, peers = urls[name], available(of, urls, leave_out)
        free = [peer for peer in peers if peer.use != "contended"]
        trips = {peer.name: round_trips(url, peer) for peer in free}
        say(f"{of.title}: free locks")
        times, server = pairs(of, url, free, effort)
        contended = contests(of, urls, [peer for peer in peers if peer.use != "pair"], effort, say, leave_out)
        # These come last, because what they leave on the server would slow the others down.
        say(f"{of.title}: new names")
        named = new_names.measure_all(of, url, effort.name_rounds)
        plain = {contest: dict(rows) for contest, rows in contended.items()}  # a defaultdict's lambda is not pickled
        return report.Found(name, of.version(url), effort, times, trips, plain, server, named, left_out)


def _costs(name: str, effort: Effort) -> costs.Costs:
    return costs.measure(name, effort.pair_rounds, 2 * effort.pairs)


def _part(measures: Callable[[Effort], object]) -> Callable[[argparse.Namespace], object]:
    def part(options: argparse.Namespace) -> object:
        effort = QUICK if options.quick else Effort()
        if options.rounds:
            effort = effort._replace(rounds=options.rounds, pair_rounds=3 * options.rounds)
        return measures(effort)

    return part


def _engines(results: Results) -> list[report.Found]:
    return [results[name] for name in ENGINES if name in results]


def _servers(results: Results) -> dict[str, costs.Costs]:
    return {kind.title: results[f"servers-{name}"] for name, kind in KINDS.items() if f"servers-{name}" in results}


def _distant(results: Results) -> str:
    engines = [results[f"distant-{name}"] for name in distant.ENGINES if f"distant-{name}" in results]
    return distant.page(engines) if engines else ""


def _for_choose(results: Results) -> dict[str, for_choose.Contest]:
    return {name: results[f"choose-{name}"] for name in for_choose.ENGINES if f"choose-{name}" in results}


def section_of(part: str) -> str:
    """Return "choose", "servers", "waiting" or "locks"."""
    kind = part.partition("-")[0]
    return kind if kind in ("choose", "servers", "waiting") else "locks"


def full_report(results: Results) -> str:
    """Return all tables of these parts, and then the aims."""
    sections = [report.section(found) for found in _engines(results)]
    judged = [aim for found in _engines(results) for aim in targets.of_locks(found)]
    for title, found in _servers(results).items():
        sections.append(f"## Costs on {title}\n\n{server_page.details(found)}")
        judged += targets.of_server(title, found)
    if far := _distant(results):
        sections.append(f"## Across a network\n\n{far}")
    if slow_commits.PLACE in results:
        sections.append(f"## PostgreSQL with slow commits\n\n{results[slow_commits.PLACE]}")
    if "elections" in results:
        sections.append(f"## Elections on Kubernetes\n\n{kubernetes.takeovers(results['elections'])}")
        judged += targets.of_elections(results["elections"])
    if quoted := _for_choose(results):
        sections.append(f"## For `holdfast choose`\n\n{for_choose.figures(quoted)}")
    if "waiting" in results:
        sections.append(f"## Ways of waiting\n\n{waiting.rates(results['waiting'].rows)}")
    if "leases" in results:
        sections.append(f"## Leases\n\n{results['leases']}")
    if "rate-limit" in results:
        sections.append(f"## A rate limit on Redis\n\n{results['rate-limit']}")
    return "\n".join([*sections, aims.section(judged)])


def publish(results: Results, origin: Origin) -> None:
    """Write the sections that have results."""
    bare = origin._replace(libraries=())
    if _engines(results):
        _publish_locks(results, origin)
    if quoted := _for_choose(results):
        for_choose.publish(quoted, origin)
    if servers := _servers(results):
        pages.write("servers", {"costs": server_page.ratios(servers), "run": bare})
    if "waiting" in results:
        waiting.publish(results["waiting"], bare)


def _publish_locks(results: Results, origin: Origin) -> None:
    elections = kubernetes.takeovers(results["elections"])
    others = {
        "distant": _distant(results),
        "elections": elections,
        "leases": results["leases"],
        "rate-limit": results["rate-limit"],
        slow_commits.PLACE: results[slow_commits.PLACE],
    }
    blocks = {**lock_page.blocks(_engines(results), origin), **others}
    pages.write("locks", blocks, owns=lambda place: place != for_choose.PLACE)


def _libraries() -> list[str]:
    pattern = r"<artifactId>(redisson|curator|shedlock)\S*</artifactId>\s*<version>(.*?)<"
    return [*parts.versions(*LIBRARIES), *map(" ".join, re.findall(pattern, java.POM.read_text()))]


PARTS: dict[str, Callable[[Effort], object]] = {
    **{name: functools.partial(measure, name) for name in ENGINES},
    **{f"choose-{name}": functools.partial(for_choose.measure, name) for name in for_choose.ENGINES},
    **{f"servers-{name}": functools.partial(_costs, name) for name in KINDS},
    **{f"distant-{name}": functools.partial(distant.measure, name) for name in distant.ENGINES},
    slow_commits.PLACE: slow_commits.measure,
    "elections": lambda effort: kubernetes.measure(effort.kills),
    "waiting": waiting.measure,
    "leases": lambda _: leases.measure(),
    "rate-limit": lambda effort: rate_limits.measure(1000, 6, 20) if effort is QUICK else rate_limits.measure(),
}
BENCH = parts.Bench(
    "locks",
    "python -m bench locks",
    {name: _part(one) for name, one in PARTS.items()},
    full_report,
    publish,
    _libraries,
    section_of=section_of,
)


def main() -> int:
    parser = parts.parser(BENCH)
    parser.add_argument("--rounds", type=int, help="of contests (3); free locks get three times as many")
    return parts.run(BENCH, parser.parse_args())


if __name__ == "__main__":
    sys.exit(main())
