"""Run many seeds of the simulator, and describe the first one that fails: ``python -m simulator --seeds 1-20000``."""

import argparse
import json
import os
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NoReturn

from holdfast.lab.servers.server import NotInstalled

from . import reach
from .plan import Plan
from .protocols import ENGINES, KINDS, PROTOCOLS, WORKLOADS, plan_of
from .runner import Tally, count_all, record
from .shrink import shrink
from .simulation import run
from .story import listing, story

SHOW_EVERY_S = 10.0

INTERRUPTED = 130


def main(argv: Sequence[str] | None = None) -> int:
    """Run one simulation for each protocol and random seed chosen on the command line.

    Return the exit code: 1 if a simulation failed, 130 after Ctrl-C, and otherwise 0.
    """
    options = _parse(argv)
    seeds: range = options.seeds
    protocols: Sequence[str] = _chosen(options)
    if len(seeds) == 1 and len(protocols) == 1 and not options.reach:
        plan = _changed(plan_of(protocols[0], seeds[0]), "{}" if options.changes is None else options.changes)
        return _repeat(plan, shrinks=options.changes is None, lists=options.events)
    if options.changes is not None:
        _refuse("--changes needs one protocol and one seed, and no --reach")
    began = time.monotonic()
    progress = _Progress(len(seeds) * len(protocols))
    tallies = count_all(protocols, seeds, options.jobs, progress, options.reach)
    took_s = time.monotonic() - began
    progress.end()
    for tally in filter(lambda tally: tally.seeds, tallies.values()):
        print(_summary(tally))
    cpu_s = sum(tally.cpu_s for tally in tallies.values())
    print(f"took {took_s:.1f} s, and {cpu_s:.1f} s of CPU time")
    if options.reach:
        print(f"\n{reach.report({mark for tally in tallies.values() for mark in tally.ran})}")
    if options.json:
        record(options.json, tallies, took_s, options.jobs)
    failed = [tally for tally in tallies.values() if tally.failed]
    for tally in failed:
        print()
        _repeat(plan_of(tally.protocol, tally.failures[0][0]), shrinks=True, lists=options.events)
    if failed:
        return 1
    return 0 if sum(tally.seeds for tally in tallies.values()) == progress.total else INTERRUPTED


def _chosen(options: argparse.Namespace) -> list[str]:
    """Return the protocols that the options select. Exit if there are none, or if a server is not installed."""
    chosen = [
        name
        for name in options.protocol or PROTOCOLS
        if KINDS[name].workload.protocol in (options.workload or WORKLOADS)
        and KINDS[name].backend.name in (options.engine or ENGINES)
    ]
    if not chosen:
        _refuse("no protocol fits these options; name one as lock@redis, or use --workload with --engine")
    for backend in {KINDS[name].backend for name in chosen}:
        try:
            backend.require()
        except NotInstalled as missing:
            _refuse(f"{missing}; run `make servers`, or leave {backend.name} out with --engine")
    return chosen


def _refuse(why: str) -> NoReturn:
    print(f"python -m simulator: {why}", file=sys.stderr)
    sys.exit(2)


def _repeat(plan: Plan, *, shrinks: bool, lists: bool) -> int:
    """Run one plan, and print what happened. Return 1 if it failed, otherwise 0.

    A failure is explained. All events are listed if there is none, or with ``lists``.
    """
    outcome = run(plan)
    if shrinks and not outcome.ok:
        wrong = {verdict.name for verdict in outcome.verdicts if not verdict.ok}
        outcome = run(shrink(plan, lambda one: any(v.name in wrong and not v.ok for v in run(one).verdicts)))
    if outcome.ok or lists:
        print(listing(outcome))
        print(f"trace {outcome.trace()}")
    if not outcome.ok:
        print(story(outcome))
    return 0 if outcome.ok else 1


def _changed(plan: Plan, changes: str) -> Plan:
    """Return a plan with other values for the fields in a JSON object. Exit if ``changes`` is no such object."""
    try:
        return Plan.load(json.dumps(json.loads(plan.dump()) | json.loads(changes)))
    except (TypeError, ValueError) as trouble:
        _refuse(f"--changes takes a JSON object with fields of a plan, as a failure prints it: {trouble}")


def _summary(tally: Tally) -> str:
    """Return the results of all seeds of one protocol as a line of text."""
    summary = f"{tally.failed} FAILED, the first: {tally.failures[0]}" if tally.failed else "no violation"
    rate = tally.acquisitions / max(tally.cpu_s, 1e-9)
    return (
        f"{tally.protocol:10} {tally.seeds:,} seeds ({tally.wild:,} wild), {tally.acquisitions:,} acquisitions, "
        f"{tally.faults:,} faults, {tally.virtual_s / 3600:,.0f} h of virtual time, "
        f"{rate:,.0f} acquisitions/s of a core: {summary}"
    )


class _Progress:
    """Prints to stderr how many simulation runs have finished.

    On a terminal, one line is updated in place. Otherwise a new line is printed every few seconds.
    """

    def __init__(self, total: int) -> None:
        self.total = total
        self._terminal = sys.stderr.isatty()
        self._shown_at = time.monotonic()

    def __call__(self, tallies: dict[str, Tally]) -> None:
        if not self._terminal and time.monotonic() < self._shown_at + SHOW_EVERY_S:
            return
        self._shown_at = time.monotonic()
        done = sum(tally.seeds for tally in tallies.values())
        failed = sum(tally.failed for tally in tallies.values())
        line = f"{done:,} of {self.total:,} seeds, {failed} failed"
        print(
            f"\r{line}" if self._terminal else line,
            end="" if self._terminal else "\n",
            file=sys.stderr,
            flush=True,
        )

    def end(self) -> None:
        if self._terminal:
            print(file=sys.stderr)


def _parse(argv: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser("python -m simulator", description=__doc__)
    parser.add_argument(
        "--seeds",
        type=_seeds,
        default="1-200",
        help="a range such as 1-20000, or one seed, whose run is then described",
    )
    parser.add_argument(
        "--protocol", action="append", choices=KINDS, metavar="WORKLOAD@ENGINE",
        help="such as lock@redis, or lock for the engine in memory; all by default; may be repeated",
    )  # fmt: skip
    parser.add_argument("--workload", action="append", choices=WORKLOADS, help="only this workload; may be repeated")
    parser.add_argument("--engine", action="append", choices=ENGINES, help="only this engine; may be repeated")
    parser.add_argument(
        "--changes", metavar="JSON", help="replace these fields of one seed's plan, and run it without shrinking"
    )
    parser.add_argument("--events", action="store_true", help="list all events of a failed run before its explanation")
    parser.add_argument("--reach", action="store_true", help="report the lines of the product that no seed ran")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="how many processes; one for each core")
    parser.add_argument(
        "--json", metavar="FILE", type=_to_append_to, help="append the results to this file, a line for each protocol"
    )
    options = parser.parse_args(argv)
    if options.jobs < 1:
        parser.error("--jobs must be 1 or more")
    return options


def _seeds(text: str) -> range:
    """Parse a range of seeds, such as ``1-20000``."""
    first, _, last = text.partition("-")
    try:
        seeds = range(int(first), int(last or first) + 1)
    except ValueError:
        raise argparse.ArgumentTypeError(f"give seeds as 1-20000 or 17, not {text!r}") from None
    if not seeds:
        raise argparse.ArgumentTypeError(f"the range {text!r} is empty")
    return seeds


def _to_append_to(text: str) -> Path:
    """Convert the command-line argument ``text`` to a path, and check that the file can be opened for appending.

    A bad path is then reported at once, not after all simulations have run.
    """
    try:
        Path(text).open("a").close()
    except OSError as trouble:
        raise argparse.ArgumentTypeError(f"{text}: {trouble.strerror}") from None
    return Path(text)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that real servers are stopped
    sys.exit(main())
