"""The replies, messages and lifetimes of the scripts for plain locks, to the millisecond."""

from random import Random

import pytest
from redis.lock import Lock

from holdfast.engines.redis import plain_lock_scripts as scripts
from holdfast.engines.redis.plain_lock_layout import VALUE_SUFFIX, PlainMs, PlainReply
from holdfast.engines.redis.plain_locks import keys_of
from tests.support.stopped_redis import StoppedRedis

pytestmark = pytest.mark.live

KEYS = keys_of(b"x")
TTL_MS = 60_000
HOLDS = "holds"
POLLS = (1, PlainReply.NO_LIMIT)
SLEEPS = (0, PlainReply.NO_LIMIT)
WATCHES_GAP = (1, PlainMs.GAP_POLL)


class Site(StoppedRedis):
    """One lock, whose callers are named by a letter."""

    def __init__(self, database=0):
        super().__init__(database)
        self.acquire = scripts.ACQUIRE.source
        self.tickets = {}
        self.token = 0

    def run(self, source, *arguments, keys=KEYS):
        return self.command("EVALSHA", self.real.load(source), len(keys), *keys, *arguments)

    def ask(self, caller, after_ms=0, ttl_ms=TTL_MS, channel="inbox"):
        """Return `HOLDS`, `PlainReply.REFUSED`, or whether the caller has to poll and within how many ms."""
        self.now_ms += after_ms
        ticket = [self.tickets.pop(caller)] if caller in self.tickets else []
        extra_length = len(KEYS.hash) - len(KEYS.lock)
        reply = self.run(self.acquire, caller + VALUE_SUFFIX, ttl_ms, caller, "owner", channel, extra_length, *ticket)
        if isinstance(reply, list):
            self.tickets[caller], *advice = reply
            return tuple(advice)
        assert isinstance(reply, int), reply
        self.token = reply or self.token
        return reply and HOLDS

    def release(self, caller):
        return self.run(scripts.around_release(Lock.LUA_RELEASE_SCRIPT).encode(), caller + VALUE_SUFFIX)

    def leave(self, caller):
        self.tickets.pop(caller, None)
        return self.run(scripts.LEAVE.source, caller)

    def look(self):
        return self.run(scripts.LOOK.source, keys=(KEYS.hash, KEYS.lock, KEYS.queue))

    def order(self):
        return b"".join(claim[0] for claim in self.look()[1:]).decode()

    def told(self):
        return [{b"a": "turn ", b"c": "poll "}[text[:1]] + text[1:].decode() for _, text in self.messages]

    def lifetimes(self):
        return self.command("PTTL", KEYS.lock), self.command("PTTL", KEYS.hash)


def queued():
    """Return a lock that A holds, and for which B polls, while C and D sleep."""
    site = Site()
    assert [site.ask(caller) for caller in "ABCDCD"] == [HOLDS, (1, TTL_MS), POLLS, POLLS, SLEEPS, SLEEPS]
    return site


def test_only_a_free_lock_is_taken_and_tokens_rise_and_nothing_is_left_for_ever():
    pick = Random(1).choice
    site = Site()
    for _ in range(600):
        site.now_ms += pick((0, 0, 1, 100, PlainMs.TURN, pick((-50, PlainMs.WAITER))))
        caller = pick("ABCD")
        value = (caller + VALUE_SUFFIX).encode()
        before, token = site.command("GET", KEYS.lock), site.token
        if before == value or pick(range(8)) == 0:
            pick((site.release, site.leave))(caller)
            expected = None if before == value else before
        elif site.ask(caller, ttl_ms=pick((300, 5000)), channel=pick(("inbox", "inbox", ""))) == HOLDS:
            assert before is None
            assert site.token > token
            assert site.order().count(caller) == 1
            expected = value
        else:
            expected = before
        assert site.command("GET", KEYS.lock) == expected
        assert all(left_ms >= 0 for _, left_ms in site.contents().values())


def test_the_fast_path_gives_the_same_lock_and_token_as_the_general_path():
    pick = Random(2).choice
    fast, general = Site(0), Site(1)
    general.acquire = fast.acquire.replace(b"if is_uncontended then", b"if false then")
    assert general.acquire != fast.acquire
    for _ in range(60):
        terms = pick((-5, 0, 1, 5000)), pick(("", 1, TTL_MS)), pick(("inbox", ""))
        assert fast.ask("A", *terms) == general.ask("A", *terms) == HOLDS
        assert (fast.token, fast.look()) == (general.token, general.look())
        assert fast.release("A") == general.release("A") == PlainReply.DONE
        assert fast.contents() == general.contents()
        assert list(fast.contents()) == [KEYS.last_token]


def test_a_turn_is_kept_until_it_ends_and_who_misses_it_comes_back_in_front():
    site = queued()
    assert (site.release("A"), site.told()) == (PlainReply.HANDED_OVER, ["turn B", "poll C"])
    assert (site.ask("E", 50), site.told()) == ((1, PlainMs.TURN - 50), [])
    assert (site.ask("D", PlainMs.TURN - 51), site.told()) == ((1, 1), [])
    assert (site.ask("D", 1), site.told()) == ((1, PlainMs.TURN), ["turn C"])
    assert site.order() == "CDE"
    assert (site.ask("C", 2 * PlainMs.TURN), site.told()) == (HOLDS, [])
    assert site.ask("B") == (1, TTL_MS)
    assert site.order() == "CBDE"


def test_who_leaves_passes_on_its_duty_to_poll_or_its_turn():
    for leaving in (
        [("B", ["poll C"]), ("D", []), ("A", ["turn C"])],
        [("A", ["turn B", "poll C"]), ("C", ["poll D"]), ("B", ["turn D"])],
    ):
        site = queued()
        for caller, told in leaving:
            assert (site.leave(caller), site.told()) == (1, told)
            assert (site.leave(caller), site.told()) == (0, [])
            assert not site.command("HEXISTS", KEYS.hash, "w" + caller)


def test_a_caller_that_does_not_wait_passes_the_queue_and_costs_nobody_its_turn():
    site = queued()
    assert site.ask("E", channel="") == PlainReply.REFUSED
    site.release("A")
    assert site.ask("E", ttl_ms=1, channel="") == HOLDS
    assert (site.ask("C", 2 * PlainMs.TURN), site.told()) == ((1, PlainMs.TURN), ["turn B"])


def test_a_repeated_request_gets_the_same_token_or_ticket():
    site = queued()
    token, ticket = site.token, site.tickets.pop("B")
    assert (site.ask("A", 5), site.token) == (HOLDS, token)
    assert (site.ask("B"), site.tickets["B"]) == ((1, TTL_MS - 5), ticket)


@pytest.mark.parametrize("direction", [1, -1])
def test_a_silent_waiter_loses_its_place_also_if_the_clock_is_set_back(direction):
    site = queued()
    assert site.ask("D", direction * (PlainMs.WAITER - 1)) == SLEEPS
    assert site.ask("D", direction) == (1, TTL_MS - direction * PlainMs.WAITER)
    site.ask("B2")
    assert site.order() == "ADB2"


def test_a_gap_begins_and_ends_on_time():
    site = queued()
    site.release("A")
    assert site.ask("B") == HOLDS
    site.release("B")
    assert site.ask("C", PlainMs.GAP_EVERY - PlainMs.GAP - 1) == HOLDS
    site.release("C")
    assert [site.ask("D", after_ms) for after_ms in (1, PlainMs.GAP - 1, 1)] == [WATCHES_GAP, WATCHES_GAP, HOLDS]


def test_a_lock_is_mixed_for_a_while_after_a_foreign_holder():
    site = Site()
    site.command("SET", KEYS.lock, "foreign", "PX", TTL_MS)
    assert [site.ask(caller) for caller in "ABAB"] == [POLLS] * 4
    site.command("DEL", KEYS.lock)
    assert site.ask("B") == HOLDS
    assert (site.release("B"), site.told()) == (PlainReply.HANDED_OVER, [])
    assert site.ask("A") == HOLDS
    assert site.release("A") == PlainReply.DONE
    assert site.command("PTTL", KEYS.hash) == PlainMs.MIXED
    assert site.ask("A", PlainMs.MIXED - 1) == HOLDS
    assert [site.ask("B"), site.ask("B", 1)] == [POLLS, (1, TTL_MS - 1)]


def test_the_hash_lasts_as_long_as_its_holder_and_its_waiters_need_it():
    site = Site()
    value = "A" + VALUE_SUFFIX
    site.ask("A", ttl_ms=100)
    assert site.lifetimes() == (100, 100)
    for renewer, ttl_ms, reply in (value, 200, 1), (value, 150, 1), ("other", 900, 0):
        assert (site.run(scripts.RENEW.source, renewer, ttl_ms), site.lifetimes()) == (reply, (200, 200))
    extension = scripts.around_extension(Lock.LUA_REACQUIRE_SCRIPT).encode()
    assert (site.run(extension, value, 300), site.lifetimes()) == (PlainReply.HASH_KEPT, (300, 300))
    site.ask("B")
    site.command("PERSIST", KEYS.lock)
    site.run(scripts.RENEW.source, value, 400)
    for keeper, hash_ms in ("other", PlainMs.WAITER), (value, PlainMs.RECORD):
        site.run(scripts.KEEP_HASH.source, keeper)
        assert site.lifetimes() == (-1, hash_ms)


def test_a_holder_that_has_lost_its_record_is_shown_again_and_is_not_foreign():
    site = Site()
    site.ask("A", ttl_ms=4 * PlainMs.RECORD)
    assert site.lifetimes() == (4 * PlainMs.RECORD, 4 * PlainMs.RECORD)
    site.command("DEL", KEYS.hash)
    site.now_ms += 2 * PlainMs.RECORD
    assert site.order().startswith("sha1.")
    site.ask("B", channel="")
    assert site.lifetimes() == (2 * PlainMs.RECORD, 2 * PlainMs.RECORD)
    assert site.ask("B") == (1, 2 * PlainMs.RECORD)


def test_a_look_has_the_times_of_each_claim():
    site = Site()
    assert site.look() == [0]
    site.ask("A")
    site.ask("B")
    site.ask("C", 10)
    site.release("A")
    site.ask("B", 20)
    site.now_ms += 40
    assert site.look() == [
        1,
        [b"B", b"%d" % site.token, 1, 1, b"owner", b"", 70, TTL_MS - 40, 30],
        [b"C", b"%d" % site.tickets["C"], 1, 0, b"owner", b"", 60, PlainMs.WAITER - 60, 0],
    ]


def test_a_holder_that_chose_its_own_value_is_not_foreign():
    site = Site()
    site.run(site.acquire, "own value", TTL_MS, "A", "owner", "", 0)
    assert site.ask("B") == (1, TTL_MS)
