"""Plant faults by rule, and count those that CI's tests and seeds notice: ``python -m tools.mutants --sample 200``.

Exits with 1 if a mutant survives that is not listed as equivalent. The same command continues an interrupted run.
"""

import argparse
import hashlib
import itertools
import json
import os
import queue
import shutil
import signal
import sys
import tempfile
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import targets
from .mutant import Mutant
from .reach import Reach, Test, reaching
from .results import Results, equivalent, fates, table
from .trial import Trials
from .workspace import Workspace

INTERRUPTED = 130


def main(argv: Sequence[str] | None = None, root: Path = Path(__file__).parents[2]) -> int:
    """Carry out a command line on the checkout ``root``, and return the exit code."""
    parser = _parser()
    options = parser.parse_args(argv)
    everything, parts, reasons = list(targets.mutants(root)), targets.files(root), equivalent(root)
    if unknown := set(options.mutant or ()) - {mutant.id for mutant in everything}:
        parser.error(f"no mutant has the id {', '.join(sorted(unknown))}; its line may have changed: see --list")
    if not (sample := _sample(everything, parts, options)):
        parser.error("no mutant fits these options; --file takes a piece of a path, such as core/session.py")
    if options.list:
        print(*sample, sep="\n")
        return 0
    folder = root / "build" / "mutants"
    if options.afresh:
        shutil.rmtree(folder, ignore_errors=True)
    reach, results = Reach(root, folder / "reach"), Results(folder / "results.jsonl")
    try:
        _record(reach, everything, options.jobs)
        tests = list(reach.tests())
        _warn_of_older_records(sample, tests)
        open_ones = [mutant for mutant in sample if not results.killers.get(mutant.id) and mutant.id not in reasons]
        if not (options.again or options.mutant):
            open_ones = [mutant for mutant in sample if mutant.id not in results.killers]
        _try_all(root, open_ones, tests, results, options)
    except KeyboardInterrupt:
        print("\ninterrupted; the same command continues", *table(fates(sample, parts, results, reasons)), sep="\n")
        return INTERRUPTED
    survivors = [mutant for mutant in sample if not results.killers.get(mutant.id) and mutant.id not in reasons]
    for mutant in survivors:
        count, untried = len(reaching(mutant, tests)), len(results.untried(mutant, tests))
        print(f"survivor {mutant} ({count - untried} tried of {count} tests that reach it)")
    counts = fates(sample, parts, results, reasons)
    print(f"\n{len(sample):,} of {len(everything):,} mutants", *table(counts), sep="\n")
    if options.json:
        options.json.write_text(json.dumps(counts))
    return 1 if survivors else 0


def _sample(mutants: Sequence[Mutant], parts: Mapping[str, str], options: argparse.Namespace) -> list[Mutant]:
    """Return the chosen mutants in the seed's order. A larger sample begins with the smaller one."""
    if options.mutant:
        return [mutant for mutant in mutants if mutant.id in options.mutant]
    of_parts = (one for one in mutants if parts[one.path] in (options.part or targets.PARTS))
    chosen = (one for one in of_parts if any(piece in one.path for piece in options.file or [""]))
    return sorted(chosen, key=lambda one: hashlib.sha256(f"{options.seed} {one.id}".encode()).digest())[
        : options.sample
    ]


def _record(reach: Reach, mutants: Sequence[Mutant], jobs: int) -> None:
    """Record the tests that have no record, folder by folder, so that an interruption loses little."""
    for folder, grouped in itertools.groupby(reach.missing(), key=lambda file: file.split("/")[1]):
        files = list(grouped)
        print(f"recording what {len(files)} files of tests/{folder} reach", flush=True)
        print(f"  {reach.record(files, mutants, min(jobs, len(files) + 1))}", flush=True)


def _warn_of_older_records(sample: Sequence[Mutant], tests: Sequence[Test]) -> None:
    """A test that was recorded before a file had mutants is never tried on them, so they would seem to survive."""
    for path in sorted({mutant.path for mutant in sample}):
        if count := sum(path not in test.index for test in tests):
            print(f"warning: the records of {count} tests lack {path}; delete build/mutants/reach", flush=True)


def _try_all(
    root: Path, mutants: Sequence[Mutant], tests: Sequence[Test], results: Results, options: argparse.Namespace
) -> None:
    free: queue.SimpleQueue[Trials] = queue.SimpleQueue()
    files = sorted({test.file for mutant in mutants for test in results.untried(mutant, tests)})

    def try_one(mutant: Mutant) -> None:
        trials = free.get()
        try:
            trial = trials.try_to_kill(mutant, results.untried(mutant, tests), options.budget)
        finally:
            free.put(trials)
        results.add(mutant, trial)
        print(f"{mutant}\n    {f'killed by {trial.killer}' if trial.killer else 'SURVIVED'}", flush=True)

    with tempfile.TemporaryDirectory(prefix="holdfast-mutants-") as temporary, ThreadPoolExecutor(options.jobs) as pool:
        workspaces = [Workspace(root, Path(temporary) / str(job)) for job in range(min(options.jobs, len(mutants)))]
        for workspace in workspaces:
            free.put(Trials(workspace, files))
        try:
            list(pool.map(try_one, mutants))
        finally:
            pool.shutdown(wait=False, cancel_futures=True)
            for workspace in workspaces:
                workspace.stop()
            pool.shutdown()
            for workspace in workspaces:
                workspace.close()


def _positive(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"give a whole number above 0, not {text!r}")
    return int(text)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("python -m tools.mutants", description=__doc__)
    add = parser.add_argument
    add("--sample", type=_positive, default=200, help="how many mutants to draw (200)")
    add("--seed", type=int, default=1, help="which sample; a seed that nobody has used gives a fresh one (1)")
    add("--part", action="append", choices=targets.PARTS, help="draw from this part only; may be repeated")
    add("--file", action="append", help="draw from the files whose path contains this; may be repeated")
    add("--mutant", action="append", metavar="ID", help="try this mutant in place of a sample; may be repeated")
    add("--list", action="store_true", help="print the sample, and run nothing")
    add("--budget", type=_positive, default=60, metavar="SECONDS", help="what the tests of one mutant may cost (60)")
    add("--again", action="store_true", help="try the survivors on the tests that are new, changed or not tried yet")
    add("--afresh", action="store_true", help="forget all results and records first")
    add("--json", type=Path, metavar="FILE", help="write the counts of each part to this file, too")
    add("--jobs", type=_positive, default=2 * (os.cpu_count() or 1), help="mutants at a time; two for each core")
    return parser


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that tests and their servers are stopped
    sys.exit(main())
