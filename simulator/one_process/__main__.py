"""The command line: ``python -m simulator.one_process --seeds 1-1000``."""

import argparse
import sys
import time

from .drawing import BATCH_WORDS, HOSTS, NOTHING_ELSE, OVERLOAD_WORDS, PASSING_WORDS, WORDS, draw
from .finder import Finder
from .story import explain, tell, verdict


def _seeds(text: str) -> range:
    first, _, last = text.partition("-")
    if not (seeds := range(int(first), int(last or first) + 1)):
        raise argparse.ArgumentTypeError(f"{text} has no seeds: name the lower one first")
    return seeds


def _parser() -> argparse.ArgumentParser:
    vocabulary = (
        HOSTS | WORDS | PASSING_WORDS | OVERLOAD_WORDS | BATCH_WORDS | {NOTHING_ELSE: "no other words are drawn"}
    )
    parser = argparse.ArgumentParser(
        prog="python -m simulator.one_process",
        description="Run random programs with threads, tasks and signals on holdfast, and check its promises.",
        epilog="words:\n" + "\n".join(f"  {word:19}{meaning}" for word, meaning in vocabulary.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--seeds", type=_seeds, default="1-100", help="one seed, or a range such as 1-1000")
    add("--words", nargs="+", default=[], choices=vocabulary, metavar="WORD", help="words that every program has")
    add("--keep-going", action="store_true", help="print one line for each failure, and do not stop or shrink")
    add("--whole", action="store_true", help="print each program with all its events, and do not shrink")
    return parser


def main(arguments: list[str] | None = None) -> int:
    parser = _parser()
    options = parser.parse_args(arguments)
    started, runs, failures = time.monotonic(), 0, 0
    try:
        draw(0, needs=options.words)
    except ValueError as error:
        parser.error(str(error))
    with Finder() as finder:
        for seed in options.seeds:
            plan = draw(seed, needs=options.words)
            outcome = finder.run(plan)
            has_failed = outcome.broken is not None
            runs, failures = runs + 1, failures + has_failed
            if options.whole:
                print(tell(plan, outcome, most_events=sys.maxsize))
            elif has_failed and options.keep_going:
                print(verdict(plan, outcome), flush=True)
            elif has_failed:
                print(explain(finder, plan, outcome, options.words))
                break
    print(f"{runs} runs in {time.monotonic() - started:.1f} s, {failures} failed")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
