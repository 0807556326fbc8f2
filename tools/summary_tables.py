"""Copy figures from bench/results into the READMEs and docs/performance.md: ``python -m tools.summary_tables``.

The cells are fixed here, before anything is measured. docs/performance.md states the rule by which they are chosen.
"""

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Literal, NamedTuple

from bench.common import pages
from bench.common.tables import table
from tools import measured

ROOT = Path(__file__).resolve().parent.parent
PAGES = ("README.md", "README.zh.md", "docs/performance.md")

type Language = Literal["en", "zh"]
type Text = dict[Language, str]

HEADINGS: dict[Language, list[str]] = {
    "en": ["scenario", "compared with", "holdfast", "the other tool"],
    "zh": ["场景", "对比对象", "holdfast", "对方"],
}
SECOND_HOLDER: Text = {"en": ", but admits a second holder", "zh": "，但出现第二个持有者"}
NOT_BACK: Text = {"en": ", and did not always recover", "zh": "，且并非每次都能恢复"}
NOT_MEASURED: Text = {"en": "not measured", "zh": "未测量"}
ADVISORY_LOCK: Text = {"en": "advisory lock", "zh": "咨询锁"}

PEERS = {"Redis": "redis-py", "ZooKeeper": "kazoo", "PostgreSQL": "advisory lock"}
STICKY = "holdfast, sticky"
SOURCES = {
    "busy locks": ("busy_lock", "summary"),
    "batches": ("batched_sale", "run"),
    "overload": ("rush", "sale-run"),
    "ring": ("placement", "lookups"),
    "stale writes": ("availability", "locks-safety-run"),
    "locks' downtime": ("availability", "pairs-run"),
    "router": ("availability", "hashing-node-run"),
}
"""For each group of the README's rows, the page and the place that say where it was measured."""


class Row(NamedTuple):
    """A row of the README's table."""

    scenario: str
    peer: str
    ours: str
    theirs: str


def _number(cell: str) -> float:
    return float(cell.replace(",", ""))


def downtime(cell: str, language: Language) -> str:
    """Return the seconds without service during and after a fault together, and whether the service stayed down.

    Raises `ValueError` if requests failed before the fault, because the machine was too busy.
    """
    found = re.fullmatch(r"(?:0|([\d.]+) \+ ([\d.]+))(, not back)?", cell)
    if found is None:
        raise ValueError(f"the downtime {cell!r} cannot be quoted: measure it again on an idle machine")
    during_s, after_s, is_not_back = found.groups("")
    total_s = float(during_s or 0) + float(after_s or 0)
    return f"{total_s:.1f} s{NOT_BACK[language] if is_not_back else ''}"


def _harm(contender: str, fault: str) -> tuple[int, int]:
    """Return the second holders and the stale writes.

    Raises `ValueError` if the trial has no counts. A service that stayed down writes nothing, which is no safety.
    """
    cell = measured.by_title("availability", "safety")[contender][fault]
    counts = re.fullmatch(r"(\d+)/(\d+)", cell)
    if counts is None:
        raise ValueError(f"the safety of {contender} cannot be quoted: it has {cell!r} when {fault}")
    return int(counts[1]), int(counts[2])


def stale_writes(contender: str) -> str:
    """Return the stale writes in all faults together."""
    _title, *faults = measured.by_title("availability", "safety")[contender]
    return str(sum(_harm(contender, fault)[1] for fault in faults))


def _busy(condition: str, lock: str, language: Language, place: str = "summary") -> str:
    """Return a lock's rate and its longest wait."""
    for row in measured.rows("busy_lock", place):
        if (row[""], row["lock"]) == (condition, lock):
            return f"{row['per second']}/s ({row['longest wait, ms']} ms)"
    return NOT_MEASURED[language]


def _busy_rows(language: Language) -> list[Row]:
    def row(engine: str, lock: str, scenario: Text) -> Row:
        peer = ADVISORY_LOCK[language] if engine == "PostgreSQL" else PEERS[engine]
        ours, theirs = (_busy(f"{engine}, 0.5 ms", title, language) for title in (lock, PEERS[engine]))
        return Row(scenario[language], peer, ours, theirs)

    def busy(engine: str) -> Text:
        return {
            "en": f"Busy lock on {engine}: acquisitions (longest wait)",
            "zh": f"争用激烈的 {engine} 锁：加锁次数（最长等待）",
        }

    sticky: Text = {"en": "The same on Redis, with `sticky=True`", "zh": "同上，在 Redis 上使用 `sticky=True`"}
    return [*(row(engine, "holdfast", busy(engine)) for engine in PEERS), row("Redis", STICKY, sticky)]


def _sale_rows(language: Language) -> list[Row]:
    batched = {"en": "Flash sale on Redis, with `batched`", "zh": "Redis 上的秒杀，使用 `batched`"}
    overloaded = {"en": "Overloaded flash sale on Redis, without batches", "zh": "Redis 上过载的秒杀，不做批处理"}
    peer = "redis-py + `asyncio.Lock`"
    summary = measured.rows("batched_sale", "summary")
    (cells,) = (row for row in summary if (row["sales/s"], row["commit"]) == ("Redis", "0 ms"))
    sales = {lock: f"{row['2 ×: sales/s']}/s" for lock, row in measured.by_title("rush", "sale").items()}
    return [
        Row(batched[language], peer, f"{cells['`batched`']}/s", f"{cells['redis-py or kazoo behind a mutex']}/s"),
        Row(overloaded[language], peer, sales["holdfast, bounded"], sales["redis-py behind a mutex, bounded"]),
    ]


def _ring_rows(language: Language) -> list[Row]:
    scenario = {"en": "Lookup on a hash ring of 100 nodes", "zh": "在 100 个节点的哈希环上查找一个键"}
    lookups = measured.by_title("placement", "lookups")
    ours, theirs = (f"{lookups[ring]['100 nodes, paths']} ns" for ring in ("holdfast", "uhashring, xxh3"))
    return [Row(scenario[language], "uhashring + xxhash", ours, theirs)]


def _safety_rows(language: Language) -> list[Row]:
    scenario = {
        "en": "Stale writes in five faults, without / with fencing",
        "zh": "五种故障中的过期写入，不校验 / 校验令牌",
    }
    peer = {"en": "redis-py / with hand-written tokens", "zh": "redis-py / 加上自己实现的令牌"}
    ours = " / ".join(map(stale_writes, ("Redis: holdfast, token unchecked", "Redis: holdfast")))
    theirs = " / ".join(map(stale_writes, ("Redis: redis-py", "Redis: redis-py, own token")))
    return [Row(scenario[language], peer[language], ours, theirs)]


def _lock_downtime_rows(language: Language) -> list[Row]:
    def row(fault: str, scenario: Text) -> Row:
        cells = measured.by_title("availability", "pairs")[fault]
        ours, theirs = (downtime(cells[column], language) for column in ("holdfast", "peer"))
        return Row(scenario[language], cells["the peer is"], ours, theirs)

    def second_holder(contender: str) -> str:
        second_holders, _stale_writes = _harm(contender, "the server forgets")
        return SECOND_HOLDER[language] if second_holders else ""

    killed = row(
        "Redis: the holder is killed",
        {"en": "Downtime when the holder of a Redis lock is killed", "zh": "Redis 锁的持有者被杀死：不可用时间"},
    )
    killed_on_postgres = row(
        "PostgreSQL: the holder is killed",
        {"en": "The same on PostgreSQL", "zh": "同上，在 PostgreSQL 上"},
    )
    volatile = row(
        "Redis restarts, without persistence",
        {"en": "Downtime when Redis restarts without its data", "zh": "Redis 重启，数据丢失：不可用时间"},
    )
    failover = row(
        "Sentinel: the primary is killed",
        {"en": "Downtime in a Redis Sentinel failover", "zh": "Redis Sentinel 主从切换：不可用时间"},
    )
    volatile = volatile._replace(
        ours=volatile.ours + second_holder("Redis: holdfast, token unchecked"),
        theirs=volatile.theirs + second_holder("Redis: redis-py"),
    )
    return [killed, killed_on_postgres._replace(peer=ADVISORY_LOCK[language]), volatile, failover]


def _router_rows(language: Language) -> list[Row]:
    def row(fault: str, scenario: Text) -> Row:
        cells = measured.by_title("availability", "hashing-node")[fault]
        ours, theirs = (downtime(cells[column], language) for column in ("HTTP: Router", "HTTP: HAProxy, timeouts"))
        return Row(scenario[language], "HAProxy", ours, theirs)

    slow: Text = {
        "en": "Router's downtime when one of five nodes is slow",
        "zh": "路由，五个节点中一个变慢：不可用时间",
    }
    dead: Text = {
        "en": "Router's downtime when a node dies at nearly full load",
        "zh": "路由，接近满载时一个节点宕机：不可用时间",
    }
    return [row("a slow node for 8 s", slow), row("a node dies in a traffic spike of 8 s", dead)]


def _beside_peers(language: Language) -> str:
    groups = (_busy_rows, _sale_rows, _ring_rows, _safety_rows, _lock_downtime_rows, _router_rows)
    rows = [row for rows_in in groups for row in rows_in(language)]
    pythons = sorted({machine.minor_version for source in SOURCES.values() for machine in measured.machines(*source)})
    caption = {
        "en": f"Measured with Python {', '.join(pythons)}. Busy locks: 2 × 4 threads, 0.5 ms of network delay.",
        "zh": f"测量使用 Python {'、'.join(pythons)}。争用激烈的锁有 2 × 4 个线程，网络延迟为 0.5 ms。",
    }
    return f"{table(HEADINGS[language], rows, words=2)}\n{caption[language]}\n"


def _listed(machines: Iterable[measured.Machine]) -> str:
    return "; ".join(dict.fromkeys(map(str, machines)))


def _captioned(figures: str, *machines: measured.Machine) -> str:
    return f"{figures}\n{_listed(machines)}.\n"


def _sources() -> str:
    cells = [[rows, _listed(measured.machines(*source))] for rows, source in SOURCES.items()]
    return table(["rows", "measured with"], cells, words=2)


def _busy_locks() -> str:
    def cells(condition: str, engine: str, place: str) -> list[str]:
        return [_busy(condition, lock, "en", place) for lock in ("holdfast", STICKY, PEERS[engine])]

    rows = [
        [f"{engine}, {network}", *cells(f"{engine}, {delay}", engine, "summary")]
        for engine in PEERS
        for delay, network in (("0.5 ms", "0.5 ms"), ("0 ms", "loopback"))
    ]
    rows.append(["Redis, loopback, 32 processes", *cells("32 processes", "Redis", "loop-redis")])
    return table(["acquisitions (longest wait)", "holdfast", "sticky", "the other tool"], rows)


def _engines() -> str:
    rows = measured.by_title("choosing", "deployments")
    cells = [[engine, row["a free lock"], row["hand-overs/s"]] for engine, row in rows.items()]
    return table(["engine", "uncontended acquire and release", "hand-overs/s among 8 processes"], cells)


def _waiting() -> str:
    columns = {
        "hand-overs/s": "hand-overs/s",
        "max": "longest wait",
        "calls per hand-over": "requests per hand-over",
        "calls/s while waiting": "requests/s while waiting",
    }
    rows = measured.by_title("waiting", "strategies")
    cells = [[strategy, *(row[column] for column in columns)] for strategy, row in rows.items()]
    return table(["strategy", *columns.values()], cells)


def _hashing() -> str:
    cells = [
        [algorithm, f"{row['lookup']}×", f"{row['fullest node']}×", row["keys moved"]]
        for algorithm, row in measured.by_title("placement", "algorithms").items()
    ]
    lookup_ns = {
        name: _number(row["1,000 nodes, paths"]) for name, row in measured.by_title("placement", "lookups").items()
    }
    others = {
        "holdfast, plain Python": "`HashRing` without the C extension",
        "uhashring, md5": "uhashring, with its default MD5",
        "jump-consistent-hash (C), xxh3": "jump-consistent-hash",
    }
    cells += [[title, f"{lookup_ns[name] / lookup_ns['holdfast']:.1f}×", "–", "–"] for name, title in others.items()]
    return table(["algorithm or library", "lookup time", "fullest node's load", "keys moved"], cells)


def _store() -> str:
    clients = {
        "holdfast, cache (2 copies)": "holdfast, as a cache",
        "holdfast, strict (3/2/2)": "holdfast, strict",
        "redis-py RedisCluster": "redis-py's `RedisCluster`",
        "pymemcache HashClient": "pymemcache's `HashClient`",
    }
    speed = measured.by_title("store", "speed")
    killed = measured.by_title("store", "killed")
    cells = []
    for name, title in clients.items():
        times = [f"{speed[name][call]}×" for call in ("get", "set", "incr")]
        cells.append([title, *times, killed[name]["failed calls"], killed[name]["longest call"]])
    head = ["client", "`get` time", "`set` time", "`incr` time", "failed calls when a node dies", "longest call then"]
    return table(head, cells)


def _performance_tables() -> dict[str, str]:
    machines = measured.machines
    return {
        "sources": _sources(),
        "busy": _captioned(_busy_locks(), *machines("busy_lock", "summary"), *machines("busy_lock", "loop-redis")),
        "batches": _captioned(measured.table("batched_sale", "summary"), *machines("batched_sale", "run")),
        "engines": _captioned(_engines(), *measured.machines_of_deployments()),
        "waiting": _captioned(_waiting(), *machines("waiting", "run")),
        "hashing": _captioned(_hashing(), *machines("placement", "algorithms"), *machines("placement", "lookups")),
        "store": _captioned(_store(), *machines("store", "run")),
    }


def _tables(name: str) -> dict[str, str]:
    if name == "docs/performance.md":
        return _performance_tables()
    return {"beside-peers": _beside_peers("zh" if name.endswith(".zh.md") else "en")}


def page(name: str) -> str:
    """Return a page with the current figures. Raises `ValueError` unless it has a place for each of its tables."""
    return pages.filled(ROOT / name, _tables(name))


def main() -> None:
    for name in PAGES:
        (ROOT / name).write_text(page(name), encoding="utf-8", newline="\n")


if __name__ == "__main__":
    main()
