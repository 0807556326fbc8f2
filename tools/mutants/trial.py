"""Runs the tests that reach one mutant, the most promising first, until one fails."""

import json
import re
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from typing import NamedTuple

from .mutant import Mutant
from .reach import Test
from .swapping import can_swap
from .targets import with_generated
from .workspace import Workspace

_START_S = 120.0
"""How long pytest may take to collect its tests and to start their servers."""
_LEAST_TIMEOUT_S = 8.0
_CLEAN_UP_S = 3.0
_FILE_S = 0.1
"""About what one more file costs, for its collection or its fixtures."""
_ARGUMENTS = ("-p", "tools.mutants.trial_plugin", "-x", "--tb=line")
_COSTLY = re.compile(
    "zookeeper|etcd|postgres|pgbouncer|quorum|sentinel|cluster|mysql|kubernetes|mongo|consul|dynamo|minio"
)
"""Servers that take seconds to start. A test's record has that cost only if it was the first to use the server."""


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
        start_s = 5.0 if _COSTLY.search(test.id) and "/engines/" not in mutant.path else 0.05
        return 2 ** len(words & _words(test.id)) * (0.1 + test.share_of(mutant.path)) / (start_s + cost_s(test)) ** 0.5

    # Cases of one function mostly notice the same faults, so each counts for less than the one before.
    cases: Counter[str] = Counter()
    ranks = {}
    for value, test in sorted(((promise(test), test.id) for test in tests), reverse=True):
        cases[function := test.partition("[")[0]] += 1
        ranks[test] = value / cases[function] ** 0.3
    return sorted(tests, key=lambda test: -ranks[test.id])


def _words(text: str) -> set[str]:
    return {word.removesuffix("s") for word in re.findall(r"[a-z]+", text)}


def _batch(tests: Sequence[Test], most_s: float) -> list[Test]:
    batch, files = list[Test](), set[str]()
    for test in tests:
        cost = cost_s(test) + (0 if test.file in files else _FILE_S)
        if cost <= most_s or not batch:
            batch.append(test)
            files.add(test.file)
            most_s -= cost
    return batch


class Trials:
    """Tries mutants in one workspace, one at a time, on tests from ``files``."""

    def __init__(self, workspace: Workspace, files: Sequence[str]) -> None:
        self._workspace, self._files = workspace, files
        self._list = workspace.folder / "trial.json"
        self._notes = self._list.with_suffix(".notes")
        self._variables = {"HOLDFAST_TRIAL": str(self._list)}
        self._forks = False

    def try_to_kill(self, mutant: Mutant, tests: Sequence[Test], budget_s: float) -> Trial:
        """Try tests that cost ``budget_s`` in all, in batches that grow, since most mutants die of the first few."""
        source = (self._workspace.folder / mutant.path).read_bytes()
        sound, planted = with_generated(mutant.path, source), with_generated(mutant.path, mutant.applied(source))
        self._forks = self._can_fork(mutant, tests, planted)
        if self._forks:
            self._list.write_text("{}")
            self._workspace.collect([*_ARGUMENTS, *self._files], self._variables)
        left, tried = promising(mutant, tests), list[Test]()
        batch_s = 2.0
        while left and (unspent_s := budget_s - sum(map(cost_s, tried))) > 0:
            failed, ran = self._run(planted, _batch(left, min(batch_s, unspent_s)))
            if failed and self._fails_only_with(planted, sound, failed):
                return Trial(failed.id, tried)
            tried += ran
            done = {test.id for test in ran}
            left = [test for test in left if test.id not in done]
            batch_s *= 4
        return Trial(None, tried)

    def _fails_only_with(self, planted: Mapping[str, bytes], sound: Mapping[str, bytes], test: Test) -> bool:
        """A busy machine kills nothing: the test must fail once more, between two passes without the mutant."""

        def fails(sources: Mapping[str, bytes]) -> bool:
            return self._run(sources, [test])[0] is not None

        return not fails(sound) and fails(planted) and not fails(sound)

    def _can_fork(self, mutant: Mutant, tests: Sequence[Test], planted: Mapping[str, bytes]) -> bool:
        """Scripts are read during the imports, and code that no test reaches may run only then."""
        if not mutant.change.probe or not any(test.reaches(mutant) for test in tests):
            return False
        return all(can_swap((self._workspace.folder / path).read_bytes(), source) for path, source in planted.items())

    def _run(self, sources: Mapping[str, bytes], tests: Sequence[Test]) -> tuple[Test | None, list[Test]]:
        """Return the first test that failed or hung, and all that ran."""
        self._list.write_text(json.dumps({test.id: _LEAST_TIMEOUT_S + 5 * test.wall_s for test in tests}))
        self._notes.write_text("")
        most_s = _START_S + 5 * sum(test.wall_s for test in tests)
        with self._workspace.changed(sources):
            if self._forks:
                code = self._workspace.fork(partial(self._is_overdue, time.monotonic() + most_s))
            else:
                files = dict.fromkeys(test.file for test in tests)
                code = self._workspace.pytest([*_ARGUMENTS, *files], self._variables, most_s)
        seen = [tuple(json.loads(line)) for line in self._notes.read_text().splitlines()]
        has_left_a_test = any(("ended", test) not in seen for _, test in seen)  # as `os._exit(0)` does
        if code in (0, 5) and not has_left_a_test:
            return None, list(tests)
        if not seen and self._forks:  # the swap failed, which says nothing about the tests
            self._forks = False
            return self._run(sources, tests)
        if not seen:  # the mutant broke the import of a test's file
            return tests[0], [tests[0]]
        ran = [test for test in tests if ("began", test.id) in seen]
        # After the last test, a process may still hang or fail in its exit.
        unsound = (test for test in ran if ("failed", test.id) in seen or ("ended", test.id) not in seen)
        return next(unsound, ran[-1]), ran

    def _is_overdue(self, deadline: float) -> bool:
        """After a failure, the verdict is known, and a clean-up that hangs is not worth waiting for."""
        has_failed = '["failed"' in self._notes.read_text()
        return time.monotonic() > deadline or (has_failed and time.time() > self._notes.stat().st_mtime + _CLEAN_UP_S)
