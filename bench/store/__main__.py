"""Benchmark holdfast's key-value store: ``python -m bench.store [--quick] [--part NAME]``, or `make bench-store`.

A full run takes up to 15 minutes, and writes docs/measured/store.md. With --quick or --part,
the results are only printed.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import time
from importlib import metadata
from pathlib import Path

from ..common import machine
from . import clients, deaths, growth, load, page, speed

PAGE = Path(__file__).parents[2] / "docs" / "measured" / "store.md"
PARTS = ("speed", "deaths", "growth", "million")
QUICK = {"rounds": 3, "seconds": 6.0, "keys": 2000, "million": 20_000}
"""The smaller settings used by --quick. Such a run checks that the benchmark works, but gives only rough numbers."""


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench.store", description="Measure the store, beside those like it.")
    parser.add_argument("--part", action="append", choices=PARTS, help="only this one (repeatable)")
    parser.add_argument("--rounds", type=int, default=speed.ROUNDS, help=f"of speed ({speed.ROUNDS})")
    parser.add_argument(
        "--seconds", type=float, default=deaths.LOAD_S, help=f"of load around a death ({deaths.LOAD_S:g})"
    )
    parser.add_argument("--keys", type=int, default=50_000, help="that stand while a node is added under load (50000)")
    parser.add_argument("--million", type=int, default=1_000_000, help="keys to import, scan and move (1000000)")
    parser.add_argument("--page", type=Path, help="write the page to this file")
    parser.add_argument("--quick", action="store_true", help="all parts with small sizes, for a first look")
    if parser.parse_args().quick:
        parser.set_defaults(**QUICK)
    given = parser.parse_args()
    parts = given.part or PARTS
    began = time.monotonic()
    left_out: list[str] = []

    def say(line: str) -> None:
        print(f"  {time.monotonic() - began:5.0f} s  {line}", file=sys.stderr, flush=True)

    speeds = None
    if "speed" in parts:
        say("while all is well")
        speeds = speed.measure(given.rounds)
    died: dict[tuple[str, str], deaths.Outage] = {}
    for how in (deaths.KILLED, deaths.STOPPED) if "deaths" in parts else ():
        for name, kind in clients.KINDS.items():
            say(f"a node is {how}: {kind.title}")
            try:
                died[name, how] = deaths.measure(kind, how, given.seconds)
            except FileNotFoundError as trouble:
                left_out.append(f"{kind.title}: {trouble}")
    grown = million = None
    if "growth" in parts:
        say("a node is added under load")
        grown = growth.measure(given.keys, loaded=True, quiet_s=min(growth.QUIET_S, given.seconds))
    if "million" in parts:
        say(f"{given.million:,} keys are imported and scanned, and a node is added")
        million = growth.measure(given.million, loaded=False, effort=1.0)
    found = page.Found(speeds, died, grown, million)
    lines = [
        head((time.monotonic() - began) / 60, given.seconds),
        "## Targets\n",
        page.targets(found),
        *page.details(found),
    ]
    lines += ["## Left out\n", *(f"- {line}" for line in dict.fromkeys(left_out)), ""] if left_out else []
    text = "\n".join(lines)
    print(text)
    if target := given.page or (None if given.part or given.quick else PAGE):
        target.write_text(text)


def head(minutes: float, seconds: float) -> str:
    return f"""# The store, measured

Made by `make bench-store` in {minutes:.0f} minutes: {machine()}.
A full run is sized to take at most 15 minutes on two quiet cores.

{", ".join(_versions())}. All servers run beside the clients on the same few cores, on loopback, without persistence.

- *While all is well*: calls one after the other by one thread, values of {len(speed.VALUE)} bytes. Rounds are
  interleaved: in each all take their turns, and a ratio to redis-py's client of one server is taken within each round
  (the median, and the middle half). Its *get_many* is one MGET of the same 100 keys; the others have them on several
  servers. A strict write is two rounds to three nodes, and its read is one to two. *incr* adds to one counter.
- *Deaths*: {load.LANES} threads with one client, {load.LANES / load.PACE_S:.0f} calls a second: gets, a fifth sets,
  a twentieth reads {load.MANY} keys at once. Each thread has {load.KEYS} keys that only it writes, so it knows what
  it must read: a value older than what was acknowledged, or than what was read before, is *stale*; where nothing may
  be lost, one that is not there is *lost*. {deaths.STRIKE * seconds:.0f} s into {seconds:.0f} s of load one node is
  killed, or stopped; {(deaths.BACK - deaths.STRIKE) * seconds:.0f} s later it is back: empty, or with what it had.
  *Found* counts keys from {deaths.FAILOVER_S:g} s after the death to the end.
- RedisCluster has three primaries with a replica each. They call a node dead after
  {clients.CLUSTER_TIMEOUT_MS / 1000:g} s (15 s by default), and copy what was acknowledged later, so it may be lost.
  HashClient has five memcached, one copy of each key, and leaves a dead one alone for {clients.DEAD_S:g} s (60 s by
  default). Both wait {clients.TIMEOUT_S:g} s for a server (by default for ever).
- *A node is added* to four, 3 copies, by `holdfast store apply` in a process of its own: a fifth of all copies moves.
  Under load with half of the time spent copying (`--effort 0.5`, the default), a million keys with all of it.
  These keys are first imported from one Redis server into the four nodes, and scanned there.
"""


def _versions() -> list[str]:
    found = []
    for name in ("redis", "hiredis", "pymemcache"):
        with contextlib.suppress(metadata.PackageNotFoundError):
            found.append(f"{name} {metadata.version(name)}")
    return found


if __name__ == "__main__":
    main()
