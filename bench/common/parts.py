"""Run a bench part by part, and save each part's results at once, so that a failure costs only that part.

The results are pickled in build/bench/NAME, those of ``--quick`` in build/bench/NAME-quick.
"""

import argparse
import contextlib
import math
import pickle
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterable, Mapping, Sequence
from importlib import metadata
from pathlib import Path
from typing import Any, NamedTuple

from . import machine

SAVED = Path(__file__).parents[2] / "build" / "bench"
_STARTED = time.monotonic()

type Results = Mapping[str, Any]
"""What each part returned, by the part's name."""


class Origin(NamedTuple):
    """How and where the figures of a page were measured."""

    command: str
    machine: str
    libraries: Sequence[str] = ()

    def __str__(self) -> str:
        libraries = f"\nLibraries: {', '.join(self.libraries)}.\n" if self.libraries else ""
        return f"Made by `{self.command}`: {self.machine}.\n{libraries}"


class Bench(NamedTuple):
    """A bench whose results are published."""

    name: str
    command: str
    parts: Mapping[str, Callable[[argparse.Namespace], object]]
    """Each takes the command line's options, and returns results that can be pickled."""
    report: Callable[[Results], str]
    """Returns the full tables and the aims of any of the parts."""
    publish: Callable[[Results, Origin], None]
    """Writes the pages, from the results of whole sections without the extras."""
    libraries: Callable[[], list[str]] = list
    extras: Sequence[str] = ()
    """The parts that run only if they are named."""
    section_of: Callable[[str], str] = lambda part: "all"
    """Returns a part's section. A section's tables are published together, with the Python and the machine."""


class Saved(NamedTuple):
    """The content of a part's file."""

    result: object
    machine: str
    libraries: list[str]


def say(line: str) -> None:
    """Report progress."""
    print(f"  {time.monotonic() - _STARTED:5.0f} s  {line}", file=sys.stderr, flush=True)


def versions(*names: str) -> list[str]:
    """Return the name and version of each of these libraries that is installed."""
    found = []
    for name in names:
        with contextlib.suppress(metadata.PackageNotFoundError):
            found.append(f"{name} {metadata.version(name)}")
    return found


def parser(bench: Bench) -> argparse.ArgumentParser:
    """Return a parser with the options that all benches share."""
    made = argparse.ArgumentParser(
        description="A full run writes its pages. With --part or --quick, results are only printed and saved.",
        epilog=f"Parts: {', '.join(bench.parts)}.",
    )
    made.add_argument("--part", action="append", help="only this part, or all with this word in their names")
    made.add_argument("--quick", action="store_true", help="measure briefly, for a first look")
    made.add_argument("--resume", action="store_true", help="measure only the parts that have no saved results")
    made.add_argument("--publish", action="store_true", help="write these parts' sections, using saved results too")
    return made


def positive(kind: Callable[[str], float]) -> Callable[[str], float]:
    """Return an option's type that accepts only positive numbers of this kind."""

    def number(text: str) -> float:
        if not 0 < kind(text) < math.inf:
            raise argparse.ArgumentTypeError(f"{text} is not a positive number")
        return kind(text)

    return number


def run(bench: Bench, options: argparse.Namespace, root: Path = SAVED) -> int:
    """Measure, print and publish as ``options`` say. Return the exit code: 1 if a part failed or is missing."""
    folder = root / (f"{bench.name}-quick" if options.quick else bench.name)
    folder.mkdir(parents=True, exist_ok=True)
    files = {part: folder / f"{part}.pickle" for part in bench.parts}
    usual = [part for part in bench.parts if part not in bench.extras]
    chosen = named(bench, options.part) if options.part else usual
    sections = {bench.section_of(part) for part in chosen}
    needed = [part for part in usual if bench.section_of(part) in sections]
    for part in chosen:
        if not (options.resume and files[part].exists()):
            _measure(bench, part, options, files[part])
    publishes = options.publish or not (options.part or options.quick)
    wanted = [part for part in bench.parts if part in chosen or (publishes and part in needed)]
    saved: dict[str, Saved] = {part: pickle.loads(files[part].read_bytes()) for part in wanted if files[part].exists()}
    results = {part: one.result for part, one in saved.items()}
    print(bench.report(results), flush=True)
    if missing := [part for part in wanted if part not in saved]:
        say(f"no page was written; these parts have no results: {', '.join(missing)}. Run again with --resume")
        return 1
    if publishes:
        command = f"{bench.command} --quick" if options.quick else bench.command
        for section in sorted(sections):
            _publish(bench, command, {part: one for part, one in saved.items() if bench.section_of(part) == section})
        say("the pages are written")
    return 0


def run_unsaved(bench: Bench, options: argparse.Namespace, parser: argparse.ArgumentParser) -> int:
    """Measure and print, as `run` does, with options whose results do not belong on the page."""
    if options.publish or options.resume:
        parser.error("--publish and --resume are only for the usual measurements")
    options.part = options.part or list(bench.parts)  # named parts write no page
    with tempfile.TemporaryDirectory() as folder:  # or a later --resume would publish these results
        return run(bench, options, Path(folder))


def named(bench: Bench, words: Iterable[str]) -> list[str]:
    """Return the parts that the words of ``--part`` choose."""
    found = set[str]()
    for word in words:
        some = [word] if word in bench.parts else [part for part in bench.parts if word in part.split("-")]
        if not some:
            raise SystemExit(f"there is no part {word!r}: choose from {', '.join(bench.parts)}")
        found.update(some)
    return [part for part in bench.parts if part in found]


def _publish(bench: Bench, command: str, saved: Mapping[str, Saved]) -> None:
    machines = " and ".join(dict.fromkeys(one.machine for one in saved.values()))
    libraries = list(dict.fromkeys(name for one in saved.values() for name in one.libraries))
    bench.publish({part: one.result for part, one in saved.items()}, Origin(command, machines, libraries))


def _measure(bench: Bench, part: str, options: argparse.Namespace, file: Path) -> None:
    say(part)
    file.unlink(missing_ok=True)  # or an older run's results would pass for those of a part that fails now
    try:
        data = pickle.dumps(Saved(bench.parts[part](options), machine(), bench.libraries()))
    except Exception:  # servers and libraries raise errors of many kinds
        traceback.print_exc()
        say(f"{part} failed")
    else:
        file.write_bytes(data)
