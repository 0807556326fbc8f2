"""Copy figures from bench/results into the READMEs and docs/performance.md: ``python -m tools.summary_tables``."""

import re
from pathlib import Path
from typing import Literal, NamedTuple

from bench.common import pages
from bench.common.tables import table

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


class Row(NamedTuple):
    """A row of the README's table."""

    scenario: str
    peer: str
    ours: str
    theirs: str


def _table(page_name: str, table_name: str) -> str:
    """Return a table in bench/results, as its bench wrote it."""
    text = (pages.FOLDER / f"{page_name}.md").read_text("utf-8")
    (place,) = (place for place in pages.PLACE.finditer(text) if place[2] == table_name)
    return "".join(line for line in place[0].splitlines(keepends=True) if line.startswith("|"))


def _measured(page_name: str, table_name: str) -> dict[str, dict[str, str]]:
    """Return the cells of a table in bench/results, by the titles of their row and their column."""
    lines = _table(page_name, table_name).splitlines()
    titles, _rule, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines)
    # In the table of waiting, the first column is the same in all rows.
    key = titles.index("strategy") if "strategy" in titles else 0
    return {row[key]: dict(zip(titles, row, strict=True)) for row in rows}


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
    cell = _measured("availability", "safety")[contender][fault]
    counts = re.fullmatch(r"(\d+)/(\d+)", cell)
    if counts is None:
        raise ValueError(f"the safety of {contender} cannot be quoted: it has {cell!r} when {fault}")
    return int(counts[1]), int(counts[2])


def stale_writes(contender: str) -> str:
    """Return the stale writes in all faults together."""
    _title, *faults = _measured("availability", "safety")[contender]
    return str(sum(_harm(contender, fault)[1] for fault in faults))


def _speed_rows(language: Language) -> list[Row]:
    def longest_wait(engine: str, table_name: str, peer: str, title: str) -> Row:
        rows = _measured("locks", table_name)
        scenario = {
            "en": f"Longest wait when 32 processes share a lock on {engine}",
            "zh": f"32 个进程争用一把 {engine} 锁：最长等待",
        }
        ours, theirs = (f"{_number(rows[lock]['32: longest wait, ms']):,.0f} ms" for lock in ("holdfast", title))
        return Row(scenario[language], peer, ours, theirs)

    def throughput(engine: str, table_name: str, peer: str, title: str) -> Row:
        rows = _measured("locks", table_name)
        scenario = {
            "en": f"Acquisitions when 32 processes share a lock on {engine}",
            "zh": f"32 个进程争用一把 {engine} 锁：加锁次数",
        }
        ours, theirs = (f"{rows[lock]['32: acquisitions/s']}/s" for lock in ("holdfast", title))
        return Row(scenario[language], peer, ours, theirs)

    on_redis = ("Redis", "redis", "redis-py", "redis-py, 0.1 s")
    on_zookeeper = ("ZooKeeper", "zookeeper", "kazoo", "kazoo Lock")
    advisory_lock = {"en": "advisory lock", "zh": "咨询锁"}
    sale = {"en": "Sales in an overloaded flash sale on Redis", "zh": "Redis 上过载的秒杀：成交量"}
    sales = {lock: f"{row['2 ×: sales/s']}/s" for lock, row in _measured("rush", "sale").items()}
    return [
        longest_wait(*on_redis),
        longest_wait(*on_zookeeper),
        throughput(*on_redis),
        throughput(*on_zookeeper),
        throughput("PostgreSQL", "postgres", advisory_lock[language], "advisory lock"),
        Row(
            scenario=sale[language],
            peer="redis-py + `asyncio.Lock`",
            ours=sales["holdfast, bounded"],
            theirs=sales["redis-py behind a mutex, bounded"],
        ),
    ]


def _safety_rows(language: Language) -> list[Row]:
    unfenced = {"en": "Stale writes in five faults, without fencing", "zh": "五种故障中的过期写入，不校验令牌"}
    fenced = {"en": "Stale writes in five faults, with fencing", "zh": "五种故障中的过期写入，校验令牌"}
    own_token = {"en": "redis-py + hand-written tokens", "zh": "redis-py + 自己实现的令牌"}
    return [
        Row(
            scenario=unfenced[language],
            peer="redis-py",
            ours=stale_writes("Redis: holdfast, token unchecked"),
            theirs=stale_writes("Redis: redis-py"),
        ),
        Row(
            scenario=fenced[language],
            peer=own_token[language],
            ours=stale_writes("Redis: holdfast"),
            theirs=stale_writes("Redis: redis-py, own token"),
        ),
    ]


def _lock_downtime_rows(language: Language) -> list[Row]:
    def row(fault: str, scenario: Text) -> Row:
        cells = _measured("availability", "pairs")[fault]
        ours, theirs = (downtime(cells[column], language) for column in ("holdfast", "peer"))
        return Row(scenario[language], cells["the peer is"], ours, theirs)

    def second_holder(contender: str) -> str:
        second_holders, _stale_writes = _harm(contender, "the server forgets")
        return SECOND_HOLDER[language] if second_holders else ""

    killed = row(
        "Redis: the holder is killed",
        {"en": "Downtime when the holder of a Redis lock is killed", "zh": "Redis 锁的持有者被杀死：不可用时间"},
    )
    durable = row(
        "Redis restarts, with `appendfsync always`",
        {"en": "Downtime when Redis restarts with its data", "zh": "Redis 重启，数据保留：不可用时间"},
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
    return [killed, durable, volatile, failover]


def _router_rows(language: Language) -> list[Row]:
    def row(fault: str, scenario: Text) -> Row:
        cells = _measured("availability", "hashing")[fault]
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
    groups = (_speed_rows, _safety_rows, _lock_downtime_rows, _router_rows)
    return table(HEADINGS[language], [row for rows_in in groups for row in rows_in(language)], words=2)


def _engines() -> str:
    rows = _measured("choosing", "deployments")
    cells = [[engine, row["a free lock"], row["hand-overs/s"]] for engine, row in rows.items()]
    return table(["engine", "uncontended acquire and release", "hand-overs/s among 8 processes"], cells)


def _waiting() -> str:
    columns = {
        "hand-overs/s": "hand-overs/s",
        "max": "longest wait",
        "calls per hand-over": "requests per hand-over",
        "calls/s while waiting": "requests/s while waiting",
    }
    rows = _measured("waiting", "strategies")
    cells = [[strategy, *(row[column] for column in columns)] for strategy, row in rows.items()]
    return table(["strategy", *columns.values()], cells)


def _hashing() -> str:
    cells = [
        [algorithm, f"{row['lookup']}×", f"{row['fullest node']}×", row["keys moved"]]
        for algorithm, row in _measured("placement", "algorithms").items()
    ]
    lookup_ns = {name: _number(row["1,000 nodes, paths"]) for name, row in _measured("placement", "lookups").items()}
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
    speed = _measured("store", "speed")
    killed = _measured("store", "killed")
    cells = []
    for name, title in clients.items():
        times = [f"{speed[name][call]}×" for call in ("get", "set", "incr")]
        cells.append([title, *times, killed[name]["failed calls"], killed[name]["longest call"]])
    head = ["client", "`get` time", "`set` time", "`incr` time", "failed calls when a node dies", "longest call then"]
    return table(head, cells)


def _tables(name: str) -> dict[str, str]:
    if name == "docs/performance.md":
        return {
            "engines": _engines(),
            "waiting": _waiting(),
            "batches": _table("batched_sale", "summary"),
            "hashing": _hashing(),
            "store": _store(),
        }
    return {"beside-peers": _beside_peers("zh" if name.endswith(".zh.md") else "en")}


def page(name: str) -> str:
    """Return a page with the current figures. Raises `ValueError` unless it has a place for each of its tables."""
    return pages.filled(ROOT / name, _tables(name))


def main() -> None:
    for name in PAGES:
        (ROOT / name).write_text(page(name), encoding="utf-8", newline="\n")


if __name__ == "__main__":
    main()
