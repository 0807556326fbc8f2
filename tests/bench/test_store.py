"""The store benchmark gives all libraries the same work, notices wrong reads, and writes a page."""

import re
import shutil
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import pytest

from bench.common.parts import Origin
from bench.common.timing import Times
from bench.store import deaths, django_cache, growth, page, speed
from bench.store.clients import KINDS
from bench.store.django_cache import BACKENDS, BASE, CACHE, CALLS, Costs, HotCounter, Plan, Tally
from bench.store.load import Done, Lane

pytestmark = [pytest.mark.live]


class Forgetful:
    """A client of one value for each key, that may be told to forget, or to answer with the first."""

    def __init__(self) -> None:
        self.first: dict[str, bytes] = {}
        self.last: dict[str, bytes] = {}
        self.answers = self.last

    def get(self, key: str) -> bytes | None:
        return self.answers.get(key)

    def set(self, key: str, value: bytes) -> None:
        self.first.setdefault(key, value)
        self.last[key] = value

    def get_many(self, keys: Sequence[str]) -> dict[str, bytes]:
        return {key: self.answers[key] for key in keys if key in self.answers}

    def incr(self, key: str) -> int:
        raise NotImplementedError

    def close(self) -> None: ...


def test_what_is_read_amiss_is_seen() -> None:
    client = Forgetful()
    lane = Lane(client, 1, keeps=True)
    lane.fill()
    lane.fill()
    some = [count for count in range(100) if count % 5]  # those that read

    def seen() -> set[str]:
        return {lane.step(count)[0] for count in some}

    assert seen() == {""}
    client.answers = client.first
    assert seen() == {"stale"}
    client.answers = dict.fromkeys(lane.keys[1:], client.last[lane.keys[0]])
    assert "another's" in seen()
    client.answers = {}
    assert seen() == {"lost"}


def test_an_outage_is_told_by_its_seconds() -> None:
    done = [
        Done(0.1, 0.001, hits=1),
        Done(1.2, 0.3, trouble="Gone"),
        Done(1.4, 0.1),
        Done(3.5, 0.001, "", "stale", 1, 1),
    ]
    outage = deaths.summary(done, 1, 3)
    assert [one.count for one in outage.seconds] == [1, 2, 0, 1]
    assert (outage.struck.p99_s, outage.struck.failed) == (0.3, 1)
    assert (outage.success, outage.hits, outage.longest_s) == (0.75, 0.5, 0.3)
    assert (outage.troubles, outage.wrong) == (Counter(["Gone"]), Counter(["stale"]))


@pytest.mark.slow
def test_what_is_measured_makes_a_page(measured: Path) -> None:
    strict = deaths.measure(KINDS["strict"], deaths.KILLED, seconds=4)
    assert not strict.wrong, strict
    assert strict.success > 0.5, strict
    ballast = b"x" * (200 << 20)
    grown = growth.measure(500, loaded=True, quiet_s=0.5)
    assert not grown.wrong, grown
    assert 0 < grown.mover_bytes < len(ballast), "that is the mover's memory, and not ours"
    assert 0 < grown.copied <= grown.planned * 1.05, grown
    many = growth.measure(2000, loaded=False, effort=1.0)
    found = page.Found(speed.measure(rounds=1, round_s=0.001), {("strict", deaths.KILLED): strict}, grown, many)
    targets = page.report(found)
    page.publish(found, Origin("make it", "this machine"))
    details = (measured / "store.md").read_text()
    assert "| strict: one of five nodes SIGKILLed: wrong reads | 0 | 0 | holds |" in targets
    assert "| a node added under load: copied / planned | ≤ 1.05 |" in targets
    assert "| strict, five nodes: set / redis-py's | ≤ 3 |" in targets
    assert "| strict, five nodes: incr by 8 threads at once | 200 of 200 |" in targets
    for what in ("import from one Redis server, with its check", "scan"):
        assert re.search(rf"\| 2,000 keys: {what} \| all, [^|]+ \| 2,000, [^|]+ \|", targets)
    assert "2,000 keys" in details
    for name, kind in KINDS.items():
        assert f"| {kind.title} |" in details or (name == "memcached" and not shutil.which("memcached"))


def test_djangos_section_shows_ratios_starvation_and_losses_and_changes_no_other(measured: Path) -> None:
    def times(factor: float) -> Times:
        each = {BASE: 50.0, CACHE: 50.0 * factor}
        return Times({f"{call}: {title}": [each[title]] for call in CALLS for title in each})

    fair = HotCounter([Tally(500, 0, 0.001, 2.0)] * 2, value=1000)
    starved = HotCounter([Tally(95, 0, 0.001, 1.0), Tally(5, 1, 2.0, 2.0)], value=97)
    plan = Plan(rounds=1, values=((10, 100),), processes=2)
    costs = Costs(plan, times(2), times(3), {BASE: [200.0], CACHE: [500.0]}, {BASE: fair, CACHE: starved})
    before = (measured / "store.md").read_text().split("\n## ")
    django_cache.publish(costs, Origin("make it", "this machine"))
    after = (measured / "store.md").read_text().split("\n## ")
    (section,) = set(after) - set(before)
    assert section.startswith("Django's cache")
    assert f"| {CACHE} | 2.00 | 2.00 | 2.00 | 3.00 | 3.00 | 3.00 |" in section
    assert f"| {CACHE} | 2.50 (500 B) |" in section
    assert f"| {CACHE} | 0.100 (50/s) | 0.10 | 2 s | 1 | 3 |" in section


@pytest.mark.slow
def test_djangos_backends_get_the_same_work_and_all_copies_are_weighed() -> None:
    pytest.importorskip("django_redis")
    size = 10_000
    costs = django_cache.measure(Plan(rounds=1, values=((300, size),), processes=2, counting_s=0.1))
    copies = {title: round(sizes[0] / size) for title, sizes in costs.memory.items()}
    assert copies == {**dict.fromkeys(BACKENDS, 1), CACHE: 2, django_cache.STRICT: 3}
    for title, counter in costs.counters.items():
        failed = sum(tally.failed for tally in counter.tallies)
        assert len(counter.tallies) == 2
        assert 0 < counter.counted <= counter.value <= counter.counted + failed, title
        assert django_cache.report(costs).count(f"| {title} |") == 3
