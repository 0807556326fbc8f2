"""What the scripts for locks promise on one node, whatever the order in which requests arrive."""

from typing import Any

import pytest

from holdfast._transport.redis.script import Script
from holdfast.engines.quorum import scripts
from tests.support.redis_scripts import HOUR_S, TICK_S, ScriptServer

TTL_S, TOMBSTONE_S = 10.0, 100.0


class Node(ScriptServer):
    """A node with a vote. A claim's inbox is named after it, and all locks share one counter."""

    def __init__(self) -> None:
        super().__init__()
        self.process, self.durability = "first", 1
        self.readmit()

    def ask(self, script: Script, keys: list[str], *arguments: object) -> Any:
        return self.script(script, ["node", "numbers", *keys], *arguments, self.durability, self.process)

    def state(self) -> tuple[bool, int, float, str, float]:
        """Return whether it votes, its highest token, the longest TTL, when a loss was noticed, and how long ago."""
        votes, highest, longest_ms, since, waited_ms = self.ask(scripts.STATE, [])
        return votes == 1, int(highest), float(longest_ms) / 1000, since, float(waited_ms) / 1000

    def readmit(self, floor: int = 0, longest_s: float = 0.0) -> None:
        assert self.ask(scripts.ADMIT, [], self.state()[3], floor, longest_s * 1000, 1) == 1

    def restart(self) -> None:
        """Come back as a process that may have lost writes."""
        self.process, self.durability = f"after {self.process}", 0

    def claim(
        self, script: Script, id: str, *more: object, attempt: int = 1, waits: bool = True, ttl_s: float = TTL_S,
        lock: str = "x",
    ) -> Any:  # fmt: skip
        arguments = id, attempt, int(waits), ttl_s * 1000, f"to {id}", f"owner {id}", f"payload {id}", "counter"
        return self.ask(script, [*_keys(lock), f"{lock}:x:{id}"], *arguments, *more)

    def take(self, id: str, **options: Any) -> str:
        """Return the reply without a waiter's score."""
        return " ".join(self.claim(scripts.TAKE, id, **options).split()[:3])

    def grant(self, id: str, **options: Any) -> int:
        kind, token, _ = self.take(id, **options).split()
        assert kind == "G"
        return int(token)

    def store_token(self, id: str, token: int, **options: Any) -> bool:
        return bool(self.claim(scripts.STORE_TOKEN, id, token, **options))

    def undo(self, id: str, score: str = "", **options: Any) -> bool:
        return bool(self.claim(scripts.UNDO, id, score, **options))

    def regrant(self, id: str, token: int, strict: bool = False, **options: Any) -> bool:
        return bool(self.claim(scripts.REGRANT, id, token, int(strict), **options))

    def leave(self, id: str, tombstone: bool = False) -> bool:
        return bool(self.ask(scripts.LEAVE, [*_keys("x"), f"x:x:{id}"], id, int(tombstone), int(TOMBSTONE_S * 1000)))

    def renew(self, id: str, ttl_s: float = TTL_S, channel: str | None = None) -> str:
        return str(self.ask(scripts.RENEW, _keys("x"), id, ttl_s * 1000, f"to {id}" if channel is None else channel))

    def look(self) -> list[list[Any]]:
        return list(self.ask(scripts.LOOK, _keys("x")))

    def holder(self) -> tuple[str, int, float] | None:
        """Return its id, its token, and the seconds that remain."""
        return next(((one[0], int(one[1]), float(one[6]) / 1000) for one in self.look() if one[2]), None)

    def waiters(self) -> list[str]:
        return [one[0] for one in self.look() if not one[2]]


def _keys(lock: str) -> list[str]:
    return [f"{lock}:h", f"{lock}:w", f"{lock}:c"]


@pytest.fixture
def node() -> Node:
    return Node()


def queue(node: Node, *ids: str) -> int:
    """Let the first claim hold and the others wait. Return the holder's token."""
    token = node.grant(ids[0])
    for id in ids[1:]:
        assert node.take(id).startswith("W")
    node.messages()
    return token


@pytest.mark.parametrize("way", ["granted", "taken again", "renewed", "restored"])
def test_a_lease_lasts_exactly_its_ttl(node: Node, way: str) -> None:
    token = node.grant("a", lock="y" if way == "restored" else "x")
    if way != "granted":
        node.now_s += 4.5
    if way == "taken again":
        assert node.take("a") == f"H {token} 0"
    elif way == "renewed":
        assert node.renew("a") == f"H {token} 0"
    elif way == "restored":
        assert node.regrant("a", token)
    node.now_s += TTL_S - TICK_S
    assert node.holder() == ("a", token, TICK_S)
    assert node.take("b", waits=False) == "W 16 0"
    node.now_s += TICK_S
    assert node.renew("a") == "- 1 0"
    assert node.grant("b") > token


@pytest.mark.parametrize("ttl_s", [2.0, 50.0])
def test_a_renewal_sets_the_ttl_and_the_inbox(node: Node, ttl_s: float) -> None:
    token = node.grant("a")
    node.renew("a", ttl_s, "elsewhere")
    node.now_s += 1.0
    assert node.holder() == ("a", token, ttl_s - 1.0)
    node.take("b")
    assert node.messages() == [("elsewhere", "wa")]


def test_requests_of_other_claims_leave_the_holder_alone(node: Node) -> None:
    token = node.grant("a")
    node.now_s += 1.0
    assert node.renew("b") == "- 0 0"
    assert not node.store_token("b", token + 5)
    assert not node.undo("b")
    assert not node.regrant("b", token + 5)
    assert not node.leave("b")
    assert node.holder() == ("a", token, TTL_S - 1.0)
    assert node.waiters() == []


def test_an_expired_claim_is_not_revived_by_the_rest_of_its_attempt(node: Node) -> None:
    token = node.grant("a")
    node.now_s += TTL_S
    assert not node.store_token("a", token)
    assert not node.undo("a")
    assert not node.leave("a")
    assert node.look() == []


def test_one_renewal_answers_for_each_of_its_claims(node: Node) -> None:
    token = node.grant("a")
    node.grant("b", lock="y"), node.take("c", lock="y")
    keys = [*_keys("x"), *_keys("y"), *_keys("z")]
    reply = node.ask(scripts.RENEW, keys, "a", 3000, "", "c", 4000, "", "d", 5000, "")
    assert reply == f"H {token} 0 W 10000 0 - 1 0"
    assert node.holder() == ("a", token, 3.0)


def test_tokens_begin_at_the_clock_and_rise_although_it_is_set_back(node: Node) -> None:
    tokens = [int(node.now_s * 1e6)]
    for id in "abc":
        tokens.append(node.grant(id))
        node.leave(id)
        node.now_s -= HOUR_S
    assert tokens == sorted(set(tokens))
    assert node.state()[1] == tokens[-1]


def test_a_stored_token_becomes_the_holders_and_later_tokens_are_higher(node: Node) -> None:
    token = node.grant("a") + 100
    node.now_s += 1.0
    assert node.store_token("a", token)
    assert node.store_token("a", token)
    assert node.holder() == ("a", token, TTL_S - 1.0)
    node.leave("a")
    assert node.grant("b") > token


@pytest.mark.parametrize("script", ["store_token", "regrant"])
def test_a_holders_token_does_not_lower_the_counter_that_other_locks_share(node: Node, script: str) -> None:
    token = node.grant("a")
    highest = max(node.grant(lock, lock=lock) for lock in "pqr")
    assert getattr(node, script)("a", token + 1)
    assert node.holder() == ("a", token + 1, TTL_S)
    assert node.grant("s", lock="s") > highest


@pytest.mark.parametrize("script", ["store_token", "regrant"])
def test_a_holders_token_never_falls(node: Node, script: str) -> None:
    token = node.grant("a")
    assert not getattr(node, script)("a", token - 1)
    assert getattr(node, script)("a", token)
    assert node.holder() == ("a", token, TTL_S)


@pytest.mark.parametrize("attempts", [(1, 2), (2, 1)])
def test_only_the_latest_attempt_stores_a_token_or_undoes_a_grant(node: Node, attempts: tuple[int, int]) -> None:
    token = node.grant("a", attempt=attempts[0])
    assert node.take("a", attempt=attempts[1]) == f"H {token} 0"
    assert not node.store_token("a", token + 1, attempt=1)
    assert not node.undo("a", attempt=1)
    assert node.holder() == ("a", token, TTL_S)
    assert node.undo("a", attempt=2)
    assert node.holder() is None


@pytest.mark.parametrize("back_s", [0.0, HOUR_S])
@pytest.mark.parametrize("way", ["renewed", "restored"])
def test_a_grant_cannot_be_undone_until_the_lease_of_its_last_renewal_ends(node: Node, way: str, back_s: float) -> None:
    token = node.grant("a")
    assert node.renew("a") if way == "renewed" else node.regrant("a", token)
    node.now_s -= back_s
    assert not node.undo("a")
    node.now_s += TTL_S - TICK_S
    node.take("a")
    assert not node.undo("a")
    node.now_s += TICK_S
    assert node.undo("a")


def test_a_grant_that_was_never_renewed_can_be_undone_after_the_clock_was_set_back(node: Node) -> None:
    node.grant("a")
    node.now_s -= HOUR_S
    assert node.undo("a")


@pytest.mark.parametrize("waits", [True, False])
def test_an_undone_grant_wakes_the_first_waiter_and_reserves_nothing(node: Node, waits: bool) -> None:
    queue(node, "a", "b")
    assert node.undo("a", waits=waits)
    assert node.messages() == [("to b", "ab")]
    assert node.waiters() == (["b", "a"] if waits else ["b"])
    node.grant("c")


def test_a_lost_lease_is_restored_with_its_token_and_later_ones_are_higher(node: Node) -> None:
    token = queue(node, "other", "a") + 100
    node.leave("other")
    assert node.regrant("a", token)
    assert node.renew("a") == f"H {token} 0"
    node.leave("a")
    assert node.waiters() == []
    node.now_s += 1.0
    assert node.grant("b") > token


def test_a_lease_is_not_restored_after_a_higher_token_was_issued(node: Node) -> None:
    token = node.grant("later")
    node.leave("later")
    assert not node.regrant("a", token - 1)
    assert node.look() == []


def test_restoring_a_lease_that_is_there_does_not_extend_it(node: Node) -> None:
    token = node.grant("a")
    node.now_s += 4.0
    assert node.regrant("a", token)
    assert node.holder() == ("a", token, TTL_S - 4.0)


def test_only_a_strict_restoring_refuses_a_token_below_the_floor(node: Node) -> None:
    node.restart()
    node.readmit(floor=500)
    assert not node.regrant("a", 499, strict=True)
    assert node.regrant("a", 499)


@pytest.mark.parametrize("id", ["holder", "waiter", "late"])
def test_a_tombstone_refuses_a_claim_and_repeats_the_reply_until_it_expires(node: Node, id: str) -> None:
    token = queue(node, "holder", "waiter")
    assert node.leave(id, tombstone=id != "late") == (id != "late")
    node.now_s += TOMBSTONE_S - TICK_S
    assert node.leave(id) == (id != "late")
    assert node.take(id) == "B"
    assert not node.regrant(id, token)
    assert node.look() == []
    node.now_s += 2 * TICK_S
    node.grant(id)


def test_a_plain_release_frees_the_lock_and_leaves_no_key(node: Node) -> None:
    node.grant("a")
    assert node.leave("a")
    assert node.command("KEYS", "x:*") == []


def test_a_waiter_that_leaves_is_gone_and_frees_nothing(node: Node) -> None:
    token = queue(node, "a", "b", "c")
    assert node.leave("b")
    assert node.renew("b") == "- 0 0"
    assert node.renew("c") == "W 10000 0"
    assert (node.holder(), node.messages()) == (("a", token, TTL_S), [])


def test_waiters_keep_their_order_of_arrival_when_they_ask_again(node: Node) -> None:
    queue(node, "holder", "z", "y", "x")
    node.now_s += 1.0
    assert [node.take("y"), node.renew("z"), node.take("w")] == ["W 9000 1", "W 9000 0", "W 9000 3"]
    node.take("hurried", waits=False)
    assert node.waiters() == ["z", "y", "x", "w"]


@pytest.mark.parametrize("way", ["take", "renew"])
def test_a_waiter_lasts_exactly_its_ttl(node: Node, way: str) -> None:
    node.grant("a", ttl_s=HOUR_S)
    node.take("b")
    node.now_s += 4.0
    getattr(node, way)("b", ttl_s=20.0)
    node.take("brief", ttl_s=1.0)
    node.now_s += 20.0 - TICK_S
    assert node.look()[1:] == [["b", "0", 0, "owner b", "payload b", "23984.375", "15.625", 0]]
    node.now_s += TICK_S
    assert node.renew("b") == "- 0 0"
    assert node.lasting_keys() == ["node", "numbers"]


def test_the_holder_is_told_once_that_others_want_the_lock(node: Node) -> None:
    token = node.grant("a")
    node.take("b", waits=False), node.take("c", waits=False)
    assert node.messages() == [("to a", "wa")]
    assert node.renew("a") == node.take("a") == f"H {token} 1"


def test_a_new_holder_learns_that_others_wait(node: Node) -> None:
    token = queue(node, "a", "b", "c")
    node.leave("a")
    assert node.take("b") == f"G {token + 1} 1"
    node.leave("b")
    assert node.take("c") == f"G {token + 2} 0"


def test_a_restored_holder_learns_that_others_wait(node: Node) -> None:
    token = queue(node, "a", "b")
    node.leave("a")
    assert node.regrant("c", token + 1)
    assert node.renew("c") == node.take("c") == f"H {token + 1} 1"


def test_a_claim_without_an_inbox_gets_no_message(node: Node) -> None:
    node.grant("a")
    node.renew("a", channel="")
    node.take("b")
    assert node.messages() == []


def test_a_release_wakes_the_first_live_waiter_and_keeps_the_lock_for_it(node: Node) -> None:
    node.grant("a")
    node.take("dead", ttl_s=1.0), node.take("b"), node.take("c")
    node.now_s += 1.0
    node.messages()
    node.leave("a")
    assert node.messages() == [("to b", "ab")]
    assert node.take("c") == "W 100 1"
    node.now_s += 3 * TICK_S
    assert node.take("c") == "W 100 1"
    node.grant("b")
    assert node.undo("b")
    node.grant("c")


@pytest.mark.parametrize("step_s", [4 * TICK_S, -HOUR_S])
def test_a_waiter_that_misses_its_turn_goes_to_the_end(node: Node, step_s: float) -> None:
    queue(node, "a", "slow", "b", "c")
    node.leave("a")
    node.now_s += step_s
    node.grant("b")
    assert node.waiters() == ["c", "slow"]


def test_a_waiter_that_leaves_in_its_turn_is_not_queued_again(node: Node) -> None:
    token = queue(node, "a", "b")
    node.leave("a"), node.leave("b")
    node.now_s += 1.0
    assert node.take("c") == f"G {token + 1} 0"


def test_a_node_that_the_holder_lacked_wakes_the_next_waiter_at_the_release(node: Node) -> None:
    queue(node, "failed", "holder", "next")
    node.undo("failed")
    node.messages()
    node.leave("holder")
    assert node.messages() == [("to next", "anext")]
    assert node.take("failed") == "W 100 1"


def test_waiters_that_leave_do_not_prolong_the_turn_of_another(node: Node) -> None:
    queue(node, "a", "dead", "b", "c")
    node.leave("a")
    node.now_s += 3 * TICK_S
    node.leave("b")
    node.now_s += TICK_S
    node.grant("c")


def test_an_undone_grant_returns_to_the_place_of_its_score(node: Node) -> None:
    queue(node, "a", "b", "c")
    node.leave("a"), node.grant("b")
    assert node.undo("b", score="1")
    assert node.waiters() == ["b", "c"]


def test_a_late_score_does_not_queue_a_waiter_that_has_left(node: Node) -> None:
    queue(node, "a", "b")
    node.leave("b")
    node.undo("b", score="1")
    assert node.command("KEYS", "x:w") == []


def test_no_claim_lasts_longer_than_its_ttl_after_the_clock_was_set_back(node: Node) -> None:
    queue(node, "a", "b")
    node.now_s -= HOUR_S
    node.look()
    node.now_s += TTL_S - TICK_S
    assert [one[6] for one in node.look()] == ["15.625", "15.625"]
    assert node.look()[1][5] == "9984.375"
    node.now_s += TICK_S
    assert node.look() == []


def test_a_look_shows_how_long_the_holder_has_waited(node: Node) -> None:
    token = queue(node, "a", "b")
    node.now_s += 3.0
    node.leave("a"), node.grant("b")
    node.now_s += 2.0
    node.renew("b")
    assert node.look() == [["b", str(token + 1), 1, "owner b", "payload b", "5000.000", "10000.000", 3000]]


def test_a_renewal_works_on_a_node_without_free_memory(node: Node) -> None:
    token = node.grant("a")
    node.renew("a")
    node.command("CONFIG", "SET", "maxmemory", "1")
    try:
        assert node.renew("a") == f"H {token} 0"
    finally:
        node.command("CONFIG", "SET", "maxmemory", "0")


@pytest.mark.parametrize("durability", [0, 2])
def test_a_node_that_may_have_lost_writes_does_nothing_until_it_is_readmitted(node: Node, durability: int) -> None:
    token = node.grant("a")
    node.restart()
    node.durability = durability
    assert not node.state()[0]
    assert node.take("b") == node.renew("a") == node.claim(scripts.UNDO, "a") == "Q"
    node.readmit()
    assert node.holder() == ("a", token, TTL_S)


def test_a_node_that_writes_to_disk_first_keeps_its_vote_through_a_restart(node: Node) -> None:
    node.process = "second"
    assert node.state() == (True, 0, 0.0, "", 0.0)
    node.grant("a")


def test_an_emptied_node_has_no_vote_although_it_writes_to_disk_first(node: Node) -> None:
    node.command("FLUSHDB")
    assert not node.state()[0]
    assert node.take("a") == "Q"


def test_the_wait_for_readmission_counts_from_the_latest_loss(node: Node) -> None:
    node.restart()
    since = node.state()[3]
    assert node.state()[3:] == (since, 0.0)
    node.now_s += 5.0
    assert node.state()[3:] == (since, 5.0)
    node.restart()
    assert node.ask(scripts.ADMIT, [], since, 0, 0, 1) == 0
    assert node.state()[4] == 0.0
    assert node.ask(scripts.ADMIT, [], since, 0, 0, 1) == 0
    node.now_s -= HOUR_S
    assert node.state()[4] == 0.0
    node.now_s += 2.0
    assert node.state()[4] == 2.0
    assert node.take("a") == "Q"


def test_readmission_never_lowers_the_floor_or_the_longest_ttl(node: Node) -> None:
    floor = node.grant("a", lock="y") + 1000
    for told, longest_s in ((floor, 30.0), (5, 1.0)):
        node.restart()
        node.readmit(told, longest_s)
        assert node.state() == (True, floor, 30.0, "", 0.0)
    assert node.grant("b") > floor


def test_a_repeated_readmission_changes_nothing(node: Node) -> None:
    assert node.ask(scripts.ADMIT, [], "long ago", 500, 9000, 0) == 1
    assert node.state() == (True, 0, 0.0, "", 0.0)


def test_a_node_remembers_the_longest_ttl_that_was_announced(node: Node) -> None:
    for ttl_ms in (9000, 30000, 4000):
        node.ask(scripts.ANNOUNCE, [], ttl_ms)
    assert node.state()[2] == 30.0


def test_a_node_in_another_layout_is_refused(node: Node) -> None:
    node.command("HSET", "node", "v", "99")
    assert node.take("a") == node.ask(scripts.STATE, []) == "L 99"
