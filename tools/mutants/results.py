"""What became of the mutants that were tried. It is saved after each, so that a run can be continued."""

import contextlib
import json
import threading
import tomllib
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from .mutant import Mutant
from .reach import Test, reaching
from .trial import Trial

EQUIVALENT = "tools/mutants/equivalent.toml"


def equivalent(root: Path) -> dict[str, str]:
    """Return, by their ids, why some mutants cannot change what the product does."""
    return tomllib.loads((root / EQUIVALENT).read_text()) if (root / EQUIVALENT).exists() else {}


class Results:
    """The trials in the file ``path``, which has a line of JSON for each."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._mutex = threading.Lock()
        self.killers: dict[str, str | None] = {}
        """The test that killed each mutant that was tried, or None."""
        self._tried: dict[str, set[str]] = defaultdict(set)
        for line in path.read_text().splitlines() if path.exists() else ():
            with contextlib.suppress(json.JSONDecodeError):  # a run was killed while it wrote this line
                self._take(**json.loads(line))
        if path.exists() and not path.read_text().endswith("\n"):
            with path.open("a") as file:
                file.write("\n")

    def _take(self, mutant: str, killer: str | None, tried: list[str]) -> None:
        self.killers[mutant] = killer
        self._tried[mutant].update(tried)

    def add(self, mutant: Mutant, trial: Trial) -> None:
        tried = [] if trial.killer else [_name(test) for test in trial.tried]
        with self._mutex, self._path.open("a") as file:
            file.write(json.dumps({"mutant": mutant.id, "killer": trial.killer, "tried": tried}) + "\n")
            self._take(mutant.id, trial.killer, tried)

    def untried(self, mutant: Mutant, tests: Sequence[Test]) -> list[Test]:
        """Return the tests that reach a mutant, and have not been tried on it as they are now."""
        return [test for test in reaching(mutant, tests) if _name(test) not in self._tried[mutant.id]]


def _name(test: Test) -> str:
    return f"{test.version} {test.id}"


def fates(
    sample: Sequence[Mutant], parts: Mapping[str, str], results: Results, reasons: Mapping[str, str]
) -> dict[str, Counter[str]]:
    """Count for each part of the code how many of the mutants were killed, have survived, or are equivalent."""
    counts: dict[str, Counter[str]] = defaultdict(Counter)
    for mutant in (mutant for mutant in sample if mutant.id in results.killers):
        fate = "killed" if results.killers[mutant.id] else "equivalent" if mutant.id in reasons else "survived"
        counts[parts[mutant.path]][fate] += 1
    return {part: counts[part] for part in dict.fromkeys(parts.values()) if part in counts}


def table(counts: Mapping[str, Counter[str]]) -> Iterator[str]:
    """Yield the lines of a table with a row for each part of the code."""
    yield "| part | killed | survived | equivalent | killed of those that are not equivalent |"
    yield "| --- | ---: | ---: | ---: | ---: |"
    for part, count in (*counts.items(), ("all", sum(counts.values(), Counter()))):
        killed, survived = count["killed"], count["survived"]
        share = f"{100 * killed // (killed + survived)} %" if killed + survived else ""
        yield f"| {part} | {killed} | {survived} | {count['equivalent']} | {share} |"
