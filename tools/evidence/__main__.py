"""Run the release check or the long run on the current commit, and write the tables of evidence/README.md."""

import argparse
import random
import sys
from collections.abc import Sequence

from tools.evidence import long_run, page, release_check, results
from tools.evidence.conductor import Part, Record, commit, conduct


def check_release(options: argparse.Namespace) -> bool:
    seed = random.randrange(1_000_000) if options.seed is None else options.seed
    if options.resume:
        saved = results.load(release_check.KIND)
        if not saved or saved[0]["commit"] != commit():
            raise SystemExit("holdfast: no run has begun on this commit: leave out --resume")
        seed = saved[0]["seed"]
    every = list(release_check.parts(seed))
    if options.list:
        print(*(f"{part.title}\n    {' '.join(part.command)}" for part in every), sep="\n")
        return True
    tested = _tested_commit()
    if not options.resume:
        release_check.begin(tested, seed, every)
    _run(release_check.due(every), tested, release_check.record)
    print(f"\n{page.release()}")
    return all(row["passed"] for row in results.load(release_check.KIND))


def run_long(options: argparse.Namespace) -> bool:
    if options.show:
        print(page.long_run())
        return True
    every = list(long_run.parts(options.seeds, options.minutes))
    if unknown := [name for name in options.part if not long_run.due(every, [name])]:
        raise SystemExit(f"holdfast: no part is called {', '.join(unknown)}; see --afresh --list")
    due = every if options.afresh and not options.part else long_run.due(every, options.part)
    if options.list:
        print(*(part.name for part in due), sep="\n")
        return True
    tested = _tested_commit()
    if options.afresh:
        long_run.begin(every)
    _run(due, tested, long_run.record)
    left = long_run.due(every)
    failed = [part.name for part in due if part in left]
    print(f"failed: {', '.join(failed) or 'none'}; parts left: {len(left)}")
    return not failed


def write_page(_: argparse.Namespace) -> bool:
    page.write()
    return True


def _tested_commit() -> str:
    tested = commit()
    if tested is None:
        raise SystemExit("holdfast: commit your changes first, so that the results can name what was tested")
    return tested


def _run(parts: Sequence[Part], tested: str, record: Record) -> None:
    # A test of CI compares the page with the saved results, so the page is written whenever they change.
    page.write()
    for _ in conduct(parts, tested, record):
        page.write()


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser("python -m tools.evidence", description=__doc__)
    commands = parser.add_subparsers(required=True)

    release = commands.add_parser("release", help="make release-check", description=release_check.__doc__)
    release.set_defaults(run=check_release)
    release.add_argument("--seed", type=int, help="begin a run with the share of this seed; by default a new seed")
    release.add_argument("--resume", action="store_true", help="go on with an interrupted run on the same commit")
    release.add_argument("--list", action="store_true", help="print the parts and their commands, and run nothing")

    long = commands.add_parser("long", help="make evidence", description=long_run.__doc__)
    long.set_defaults(run=run_long)
    long.add_argument("part", nargs="*", help="run these even if they have passed: storms, or storms/redis")
    long.add_argument("--list", action="store_true", help="print the parts that would run")
    long.add_argument("--show", action="store_true", help="print the tables of the saved results, and run nothing")
    long.add_argument("--afresh", action="store_true", help="begin a new run: forget all results first")
    long.add_argument("--seeds", default="1-200", help="of each workload of the simulator, on each engine (1-200)")
    long.add_argument("--minutes", type=float, default=10, help="of each storm (10)")

    commands.add_parser("page", help="only write the tables from the saved results").set_defaults(run=write_page)

    options = parser.parse_args(arguments)
    return 0 if options.run(options) else 1


if __name__ == "__main__":
    sys.exit(main())
