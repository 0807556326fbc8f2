"""Runs the tests that reach one mutant, the most promising first, until one fails."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from .mutant import Mutant
from .reach import Test
from .workspace import Workspace

_START_S = 120.0
"""How long pytest may take to collect its tests and to start their servers."""
_FILE_S = 0.3
"""About what it costs to collect one more file."""


class Trial(NamedTuple):
    """What became of a mutant."""

    killer: str | None
    tried: list[Test]
    """The tests that did not kill it."""


def cost_s(test: Test) -> float:
    """Return what a test costs a run. Waiting counts for less, since other mutants use the processor meanwhile."""
    return test.processor_s + test.wall_s / 10 + 0.01


def promising(mutant: Mutant, tests: Sequence[Test]) -> list[Test]:
    """Return the tests in the order in which to try them. It decides how soon a mutant dies, and not whether."""
    words = _words(mutant.path) - {"src", "holdfast", "engine", "py"}

    def promise(test: Test) -> float:
        return 2 ** len(words & _words(test.id)) * (0.1 + test.share_of(mutant.path)) / (0.05 + cost_s(test)) ** 0.5

    # Cases of one function mostly notice the same faults, so each counts for less than the one before.
    cases: Counter[str] = Counter()
    ranks = {}
    for value, test in sorted(((promise(test), test.id) for test in tests), reverse=True):
        cases[function := test.partition("[")[0]] += 1
        ranks[test] = value / cases[function] ** 0.3
    return sorted(tests, key=lambda test: -ranks[test.id])


def _words(text: str) -> set[str]:
    return {word.removesuffix("s") for word in re.findall(r"[a-z]+", text)}


def try_to_kill(workspace: Workspace, mutant: Mutant, tests: Sequence[Test], budget_s: float) -> Trial:
    """Try tests that cost ``budget_s`` in all, in batches that grow, since most mutants die of the first few."""
    planted = mutant.applied((workspace.folder / mutant.path).read_bytes())
    left, tried = promising(mutant, tests), list[Test]()
    batch_s = 2.0
    while left and (unspent_s := budget_s - sum(map(cost_s, tried))) > 0:
        with workspace.changed(mutant.path, planted):
            failed, ran = _run(workspace, _batch(left, min(batch_s, unspent_s)))
        if failed and _is_to_blame(workspace, mutant.path, planted, failed):
            return Trial(failed.id, tried)
        tried += ran
        done = {test.id for test in ran}
        left = [test for test in left if test.id not in done]
        batch_s *= 4
    return Trial(None, tried)


def _batch(tests: Sequence[Test], most_s: float) -> list[Test]:
    batch, files = list[Test](), set[str]()
    for test in tests:
        cost = cost_s(test) + (0 if test.file in files else _FILE_S)
        if cost <= most_s or not batch:
            batch.append(test)
            files.add(test.file)
            most_s -= cost
    return batch


def _is_to_blame(workspace: Workspace, path: str, planted: bytes, test: Test) -> bool:
    """Return whether a test passes without the mutant, and fails with it once more. A busy machine kills nothing."""
    if _run(workspace, [test])[0]:
        return False
    with workspace.changed(path, planted):
        return _run(workspace, [test])[0] is not None


def _run(workspace: Workspace, tests: Sequence[Test]) -> tuple[Test | None, list[Test]]:
    """Return the first test that failed or hung, and all that ran."""
    timeouts_s = {test.id: 15 + 5 * test.wall_s for test in tests}
    listed = workspace.folder / "trial.json"
    listed.write_text(json.dumps(timeouts_s))
    (notes := listed.with_suffix(".notes")).write_text("")
    arguments = ["-p", "tools.mutants.trial_plugin", "-x", "--tb=line", *dict.fromkeys(test.file for test in tests)]
    most_s = _START_S + 5 * sum(test.wall_s for test in tests)
    code = workspace.pytest(arguments, {"HOLDFAST_TRIAL": str(listed)}, most_s)
    seen = [tuple(json.loads(line)) for line in notes.read_text().splitlines()]
    if code in (0, 5):
        return None, list(tests)
    if not seen:  # the mutant broke the import of a test's file
        return tests[0], [tests[0]]
    ran = [test for test in tests if ("began", test.id) in seen]
    # After the last test, a process may still hang or fail in its exit.
    return next((test for test in ran if ("failed", test.id) in seen or ("ended", test.id) not in seen), ran[-1]), ran
