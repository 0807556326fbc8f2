"""When the watchers of a large group list it, and how soon they notice a change."""

from collections import deque

import pytest

from holdfast.core.groups import group
from holdfast.core.groups.nodes import GroupNodes
from holdfast.model import UNBOUNDED, Claim, Request, Turnstile
from tests.support.scripted import unavailable

GROUP = Turnstile("group", "g", UNBOUNDED, announces=True)


def join(stage, name, ttl_s=9000.0):
    stage.rival(GROUP, name, weight=0, ttl_s=ttl_s, payload=name.encode())


def fill(stage, size):
    stage.engine.summary = lambda turnstile: Request("summary", stage.engine.look(turnstile).body, count)
    for number in range(size):
        join(stage, str(number))


def count(snapshot):
    return len(snapshot.claims)


def ring_of(stage, size):
    """Return a list to which a ring adds each new set of its nodes."""
    fill(stage, size)
    news = []
    stage.run(GroupNodes(stage.session, GROUP, None, lambda nodes, _: news.append(set(nodes))).watch.begin())
    stage.until(20)
    stage.calls.clear()
    return news


@pytest.mark.parametrize(("size", "listed_at"), [(40, [20, 20.25, 20.5, 20.75]), (400, [20, 22.5])])
def test_only_a_large_group_gathers_the_changes_after_the_first(stage, size, listed_at):
    news = ring_of(stage, size)
    for number in range(4):
        stage.remove(str(number), GROUP)
        join(stage, f"new {number}")
        stage.until(20.25 + number / 4)
    stage.until(25)
    assert stage.times("look") == listed_at
    assert "new 3" in news[-1]


def test_changes_gather_for_10_ms_for_each_member_beyond_50(stage):
    ring_of(stage, 99)
    join(stage, "the hundredth")
    stage.until(20.25)
    join(stage, "next")
    stage.until(25)
    assert stage.times("look") == [20, 20.5]


def test_a_death_is_noticed_by_the_next_look_without_any_signal(stage):
    join(stage, "dead", ttl_s=60)
    news = ring_of(stage, 300)
    stage.hears = False
    stage.until(59)
    assert "look" not in stage.ops()
    stage.until(65.1)
    assert "dead" not in news[-1]


def test_a_listing_that_failed_is_repeated(stage):
    news = ring_of(stage, 300)
    stage.hears = False
    stage.answers["look"] = 30 * [unavailable]
    join(stage, "new")
    stage.until(60)
    assert "new" in news[-1]


def test_health_suspects_a_silent_member_of_a_large_group_until_it_renews(stage):
    fill(stage, 300)
    join(stage, "slow", ttl_s=60)
    health = group.HealthBase(stage.session, GROUP, 8)
    stage.run(health._watch.begin())
    stage.until(45)
    assert health.state_of("slow") == "SUSPECT"
    stage.ask(*stage.engine.renew([(GROUP, Claim("slow", 0, 60))]))
    stage.until(51)
    assert health.state_of("slow") == "ALIVE"


def test_events_suspect_a_silent_member_of_a_large_group(stage):
    fill(stage, 300)
    join(stage, "dead", ttl_s=15)
    events = group.MemberEvents(stage.session, GROUP, 8)
    kinds = [stage.run(events.next_change(stage.time + 60))[0].kind for _ in range(303)]
    assert kinds[-2:] == ["SUSPECT", "GONE"]


def test_health_does_not_spin_while_the_engine_is_late_to_remove_a_lease(new_stage):
    stage = new_stage(expiry_lag_s=1.6)
    join(stage, "dead", ttl_s=15)
    (claim,) = stage.queue(GROUP)
    roster = group.HealthWatch(stage.session, GROUP, 8, deque()).roster
    roster.update([claim], 0)
    roster.update([claim._replace(remaining_s=0)], 15)
    assert roster.check_in_s == 1.6
