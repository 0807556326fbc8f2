"""Which of CI's tests reach which mutant. A file of tests is recorded once, and again when it has changed."""

import base64
import hashlib
import json
import shutil
import tempfile
import zlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from .mutant import Mutant
from .probes import Probes
from .targets import PACKAGE
from .workspace import Workspace

TESTS = (
    "api", "contract", "core", "engines", "integrations", "migration", "one_process", "programs", "redis_lock",
    "routing", "runtime", "simulator", "store", "testing",
)  # fmt: skip
"""The folders of `tests` that are tried. Those of commands, hosts and pages cost much more for each kill."""

SINGLE_FILES = ("hosts/test_liveness_dir.py",)
"""Tests of other folders that are tried too, since no others reach their code."""

PLANTING = ("planted", "catch", "quoted", "test_reach")
"""Tests with these words in their file's name edit the source. They would fail for not finding a line."""

DIRECT_TESTS = {
    "engines/redis/lua/lock/": "tests/engines/redis/test_lock_",
    "engines/redis/lua/turnstile/": "tests/engines/redis/test_turnstile_scripts",
    "engines/redis/lua/marker/": "tests/engines/redis/test_marker_scripts",
    "engines/redis/lua/plain_lock/": "tests/redis_lock/test_plain_scripts",
    "engines/quorum/lua/": "tests/engines/quorum/test_node_",
}
"""For a folder of scripts, how the ids of the tests begin that call them without `probes.CALLERS`."""


@dataclass(frozen=True, slots=True)
class Test:
    """A test that ran, and what it reached."""

    id: str
    version: str
    """A hash of its file."""
    processor_s: float
    wall_s: float
    marks: bytes
    index: Mapping[str, Sequence[int]]

    @property
    def file(self) -> str:
        return self.id.partition("::")[0]

    def calls_directly(self, path: str) -> bool:
        """Return whether the test calls the scripts of a file's folder itself, which marks no probe."""
        folders = (folder for folder, start in DIRECT_TESTS.items() if self.id.startswith(start))
        return any(path.startswith(f"{PACKAGE}/{folder}") for folder in folders)

    def reaches(self, mutant: Mutant) -> bool:
        """Return whether the test ran a mutant's code, or its file if the line is newer than the record."""
        if self.calls_directly(mutant.path):
            return True
        return any(self.marks[number] for number in self.index.get(mutant.id) or self.index.get(mutant.path, ()))

    def share_of(self, path: str) -> float:
        """Return which share of a file's probes the test marked."""
        if self.calls_directly(path):
            return 1.0
        numbers = self.index.get(path, ())
        return sum(self.marks[number] for number in numbers) / max(1, len(numbers))


def reaching(mutant: Mutant, tests: Sequence[Test]) -> list[Test]:
    """Return the tests that reach a mutant, or else those that ran its file.

    A probe sees only the truth of a condition, and not its value or what else it does.
    """
    return [test for test in tests if test.reaches(mutant)] or [test for test in tests if test.share_of(mutant.path)]


class Reach:
    """The records of a checkout's tests, which are kept in ``folder``."""

    def __init__(self, root: Path, folder: Path) -> None:
        self._root, self._folder = root, folder
        folder.mkdir(parents=True, exist_ok=True)
        paths = [path for name in TESTS for path in sorted((root / "tests" / name).rglob("test_*.py"))]
        paths += (path for name in SINGLE_FILES for path in (root / "tests").glob(name))
        self._versions = {
            path.relative_to(root).as_posix(): _digest(path.relative_to(root).as_posix().encode() + path.read_bytes())
            for path in paths
            if not any(word in path.name for word in PLANTING)
        }

    def missing(self) -> list[str]:
        """Return the files of tests that have no record."""
        return [file for file, version in self._versions.items() if not (self._folder / f"{version}.json").exists()]

    def record(self, files: Sequence[str], mutants: Sequence[Mutant], jobs: int) -> str:
        """Run the tests of some files with probes, keep their records, and return pytest's last line."""
        probes = Probes(self._root, mutants)
        index = json.dumps(probes.index)
        name = f"index-{_digest(index.encode())}.json"
        (self._folder / name).write_text(index)
        with tempfile.TemporaryDirectory(prefix="holdfast-reach-") as temporary:
            workspace = Workspace(self._root, Path(temporary) / "checkout")
            probes.install(workspace.folder)
            arguments = ["-p", "tools.mutants.recording_plugin", "-m", "not slow", *files]
            arguments += ["-n", str(jobs), "--dist", "worksteal"]  # or one worker gets all the long seeds
            code = workspace.pytest(arguments, {"HOLDFAST_RECORDS": temporary, "HOLDFAST_PROBES": str(probes.count)})
            log = shutil.copy(workspace.log, self._folder)
            if code not in (0, 1, 5):  # a test may fail because of the probes
                raise RuntimeError(f"pytest could not run the tests; see {log}")
            lines = [line for path in Path(temporary).glob("*.jsonl") for line in path.read_text().splitlines()]
        tests = [json.loads(line) for line in lines]
        for file in files:
            own = [test for test in tests if test["id"].startswith(f"{file}::")]
            (self._folder / f"{self._versions[file]}.json").write_text(json.dumps({"index": name, "tests": own}))
        return Path(log).read_text().splitlines()[-1]

    def tests(self) -> Iterator[Test]:
        """Yield all tests that have a record."""
        indexes = {path.name: json.loads(path.read_text()) for path in self._folder.glob("index-*.json")}
        for version in self._versions.values():
            if (path := self._folder / f"{version}.json").exists():
                record = json.loads(path.read_text())
                for test in record["tests"]:
                    marks = zlib.decompress(base64.b64decode(test["marks"]))
                    costs = test["processor_s"], test["wall_s"]
                    yield Test(test["id"], version, *costs, marks, indexes[record["index"]])


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:16]
