"""Check one commit for a release, in under an hour on two cores once CI has passed: ``make release-check``.

Every run has CI, Windows, a rush, the settings for production, the earlier releases and the packages. A seed draws its
share of the simulator's seeds, of the storms, of the clusters and of the real network, so each run tries something new.
The results go to evidence/README.md.
"""

import random
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from holdfast.lab.clusters import aims
from holdfast.lab.clusters.catalog import scenarios
from holdfast.lab.clusters.findings import ClusterFindings
from holdfast.lab.storm.targets import SITES
from tools import cluster_table
from tools.evidence.conductor import OUT, Outcome, Part
from tools.evidence.results import forget, load, save

KIND = "release"
SIMULATOR_SEEDS = 2
ONE_PROCESS_SEEDS = 20
STORMS = 3
CLUSTER_SCENARIOS = 6
NETWORK_ENGINES = 2

NETWORK_CHOICES = (
    "cluster",
    "consul",
    "dynamodb",
    "kubernetes",
    "minio",
    "mongodb",
    "mysql",
    "quorum",
    "sentinel",
    "zookeeper",
)
"""The engines that CI's share of the real network leaves out."""

RELEASE_TESTS = "tests/releases tests/migration/test_older_pickles.py"
PACKAGE_TESTS = "tests/package/test_package.py tests/docs/test_site.py"
RELEASES_TITLE = "the upgrade, and the data of every release"

CI_RECORDS = Path("build/ci")
"""The folder in which a green `.ci/run` on a clean checkout leaves a file, whose name is the commit's full hash."""


def parts(seed: int) -> Iterator[Part]:
    """Yield the parts of the run with this ``seed``. The title of a part says what it runs.

    A failure means a new run, so the short parts that try something new come first. CI comes last, because each push
    has tried it already. If it has passed on this commit, its part only prints the record of that run.
    """
    draw = random.Random(seed)
    seeds = _draw_seeds(draw, SIMULATOR_SEEDS)
    yield Part(KIND, f"the simulator: seeds {seeds} of each workload and engine", ["make", "sim", f"SEEDS={seeds}"])
    seeds = _draw_seeds(draw, ONE_PROCESS_SEEDS)
    yield Part(KIND, f"the simulation of one process: seeds {seeds}", ["make", "one-process", f"SEEDS={seeds}"])
    for site in draw.sample(sorted(SITES), STORMS):
        command = ["make", "storm", f"ENGINE={site}", "MINUTES=1", f"STORM_ARGS=--out {OUT}"]
        yield Part(KIND, f"a storm of one minute on {SITES[site].title}", command)
    chosen = [":".join(scenario) for scenario in draw.sample(_passing_scenarios(), CLUSTER_SCENARIOS)]
    command = ["make", "clusters", f"CLUSTERS_ARGS=--out {OUT} --scenario {' '.join(chosen)}"]
    yield Part(KIND, f"clusters: {', '.join(chosen)}", command)
    yield Part(KIND, "a traffic spike of 1,000 callers", [sys.executable, "-m", "bench.rush.check"])
    command = [sys.executable, "-m", "bench", "rehearsal", "--check", "--out", OUT]
    yield Part(KIND, "the settings for production: each host with each fault", command)
    engines = draw.sample(NETWORK_CHOICES, NETWORK_ENGINES)
    selection = " or ".join(f"-{engine}-" for engine in engines)  # a case is called FAULT-ENGINE-API
    command = ["make", "test-network", f"PYTEST_ARGS=-k '({selection})'"]
    yield Part(KIND, f"the real network: all faults on {' and '.join(engines)}", command)
    yield Part(KIND, "the wheel and the git URL outside the checkout, and the site", _slow_tests(PACKAGE_TESTS))
    yield Part(KIND, RELEASES_TITLE, _slow_tests(RELEASE_TESTS))
    yield Part(KIND, "Windows, under Wine, without CI's share", ["make", "test-windows", "PYTEST_ARGS=--rest"])
    record = ci_record()
    yield Part(KIND, "CI", ["cat", str(record)] if record else ["bash", ".ci/run"])


def ci_record() -> Path | None:
    """Return the record of a green `.ci/run` on the commit that is checked out, if there is one.

    The conductor makes sure that the checkout has no other changes than the check's own results.
    """
    record = CI_RECORDS / _git("rev-parse", "HEAD").strip()
    return record if record.is_file() else None


def _git(*arguments: str) -> str:
    """Return what git prints, which is nothing if it fails."""
    return subprocess.run(["git", *arguments], capture_output=True, encoding="utf-8", check=False).stdout


def _slow_tests(paths: str) -> list[str]:
    """Return the command for those tests in ``paths`` that CI leaves out."""
    return ["make", "long", f"PYTEST_ARGS=-m slow {paths}"]


def _passing_scenarios() -> list[tuple[str, str]]:
    """Return the scenarios that have met their aims on every version tried. The others are known to fail."""
    results = [ClusterFindings(**row["findings"]) for row in cluster_table.saved()]
    tried = {(found.cluster, found.event) for found in results}
    failing = {(found.cluster, found.event) for found in results if aims.failures(found)}
    return [scenario for scenario in scenarios() if scenario in tried - failing]


def _draw_seeds(draw: random.Random, count: int) -> str:
    first = draw.randrange(1_000, 1_000_000)  # CI and the long run use the lower seeds
    return f"{first}-{first + count - 1}"


def begin(tested: str, seed: int, every: Sequence[Part]) -> None:
    """Replace the saved run by a run on the commit ``tested``, of which no part has a result yet."""
    forget(KIND)
    for part in every:
        save(KIND, part.title, [{"commit": tested, "seed": seed}])


def due(every: Sequence[Part]) -> list[Part]:
    """Return the parts that have no result.

    A part that has failed is not run again. Its failure needs an explanation and a fix, and so a new commit.
    """
    finished = {row["part"] for row in load(KIND) if "passed" in row}
    return [part for part in every if part.title not in finished]


def record(part: Part, tested: str, outcome: Outcome) -> None:
    seed = load(KIND)[0]["seed"]
    save(KIND, part.title, [{"commit": tested, "seed": seed, **outcome.about}])
