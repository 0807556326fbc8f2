"""The quorum's locks where its clocks are set back, its queues are long and its nodes are slow.

The nodes are databases of the simulator's Redis server, whose clock the tests set.
"""

import contextlib
import itertools
from collections import Counter
from collections.abc import Collection
from typing import Any

import pytest

from holdfast._transport.operations import run
from holdfast._transport.redis.nodes.connections import RequestPacker
from holdfast._transport.redis.protocol import CHANNELS, ErrorReply, pack
from holdfast.contract import LongLeasesLost, Request
from holdfast.engines.quorum import engine as engines
from holdfast.engines.quorum.engine import QuorumEngine
from holdfast.engines.quorum.nodes import QuorumNodes, RoundReplies
from holdfast.engines.quorum.rounds import QuorumRound
from holdfast.errors import Unavailable
from holdfast.model import Claim, State, Turnstile
from simulator.backends.real_redis import Database
from simulator.clocks import EPOCH_S

LOCK = Turnstile("lock", "x", 1)
HOUR_S = 3600.0


class Quorum:
    """One client of three nodes. Each node answers after its ``delays_s``, unless it is ``away`` or ``silent``."""

    def __init__(self) -> None:
        self.now, self.wall = 0.0, EPOCH_S
        self.databases = [Database(number, lambda: self.wall + self.now, {}, request_s=0) for number in range(3)]
        self.engine = QuorumEngine("redis+quorum://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3")
        self.nodes = QuorumNodes(self.engine.targets, lambda: self.now, lambda: 0.5)
        self.delays_s = [0.0, 0.0, 0.0]
        self.away: Collection[int] = ()
        self.silent: Collection[int] = ()
        self.rounds = 0
        self.signals: list[bytes] = []
        self.undelivered: list[Any] = []
        """The requests that were sent to silent nodes."""

    def call[T](self, request: Request[T]) -> T:
        return request.parse(run(self.nodes.with_readmission(request.body.start, lambda: False), self.exchange))

    def exchange(self, round: QuorumRound) -> list[Any]:
        self.rounds += 1
        sent, received = self.now, RoundReplies(self.nodes, round, lambda: self.now, self.now + HOUR_S)
        self.undelivered += [body for node, body in round.bodies.items() if node in self.silent]
        for node in sorted(set(round.bodies) - set(self.silent), key=self.delays_s.__getitem__):
            reply = Unavailable("refused") if node in self.away else self.execute(node, round.bodies[node])
            is_enough = received.is_enough and self.delays_s[node] > self.now - sent
            if is_enough or sent + self.delays_s[node] > received.until:
                self.nodes.late_reply(reply)
            else:
                self.now = sent + self.delays_s[node]
                received.add(node, reply)
        assert received.is_enough or received.until < sent + HOUR_S, "it waits for a silent node"
        return received.replies

    def execute(self, node: int, body: Any) -> Any:
        (reply,), published = self.databases[node].execute(RequestPacker([b"1", b"run"]).pack(body, with_text=True), 1)
        assert not isinstance(reply, ErrorReply), reply.text
        self.signals += [text for _, text in published]
        return reply

    def enter(self, id: str, ttl_s: float = 10.0, turnstile: Turnstile = LOCK) -> State:
        return self.call(self.engine.enter(turnstile, Claim(id, 1, ttl_s, "inbox"), False)).state

    def renew(self, id: str, turnstile: Turnstile = LOCK) -> State:
        (request,) = self.engine.renew([(turnstile, Claim(id, 1, 10.0, "inbox"))])
        return self.call(request)[id].state

    def leave(self, id: str) -> None:
        self.call(self.engine.leave(LOCK, id, False))

    def claims(self) -> list[str]:
        return [claim.id for claim in self.call(self.engine.look(LOCK)).claims]

    def has_vote(self, node: int) -> bool:
        return self.databases[node].execute(pack("HEXISTS", f"{CHANNELS}quorum:node", "run"), 1)[0] == [1]

    def use(self, seconds: int) -> None:
        """Make a call each second."""
        for _ in range(seconds):
            self.now += 1.0
            with contextlib.suppress(LongLeasesLost):
                self.claims()


@pytest.fixture
def quorum() -> Quorum:
    quorum = Quorum()
    assert quorum.enter("holder") is State.ADMITTED
    return quorum


def fail_an_attempt(quorum: Quorum, id: str) -> list[Any]:
    """Return the TAKE and the UNDO of a refused attempt, which are still on their way to the first node."""
    quorum.silent = [0]
    assert quorum.enter(id) is State.WAITING
    quorum.silent = ()
    quorum.leave("holder")
    quorum.silent = [0]
    assert quorum.renew(id) is State.ADMITTED
    quorum.silent = ()
    return quorum.undelivered[:2]


def test_a_waiter_is_not_shown_as_the_holder_when_its_failed_attempts_arrive_late(quorum: Quorum) -> None:
    takes, undos = {}, {}
    for node in (0, 1):
        quorum.silent = [node]
        quorum.undelivered.clear()
        assert quorum.enter("waiter") is State.WAITING
        takes[node], undos[node] = quorum.undelivered
    quorum.silent = ()
    quorum.leave("holder")

    # Node 0 grants the lock, takes it back and grants it again, so its token is ahead of node 1's.
    for body in (takes[0], undos[0]):
        quorum.execute(0, body)
    grants = [quorum.execute(node, take) for node, take in takes.items()]
    assert [grant[:1] for grant in grants] == [b"G", b"G"]
    assert grants[0].split()[1] != grants[1].split()[1]
    assert not quorum.call(quorum.engine.look(LOCK)).admitted

    assert quorum.renew("waiter") is State.ADMITTED
    assert [claim.id for claim in quorum.call(quorum.engine.look(LOCK)).admitted] == ["waiter"]


@pytest.mark.parametrize("early", [1, 0], ids=["granted by that attempt", "restored by a renewal"])
def test_a_delayed_undo_leaves_a_lease_that_a_renewal_has_counted_on(quorum: Quorum, early: int) -> None:
    delayed = fail_an_attempt(quorum, "mine")
    for body in delayed[:early]:
        quorum.execute(0, body)
    quorum.away = [2]
    for _ in range(4):
        quorum.now += 3.0
        assert quorum.renew("mine") is State.ADMITTED
    for body in delayed[early:]:
        quorum.execute(0, body)
    quorum.away = ()
    assert quorum.enter("other") is State.WAITING


def test_a_delayed_undo_leaves_a_lease_that_was_just_restored(quorum: Quorum) -> None:
    delayed = fail_an_attempt(quorum, "mine")
    quorum.away, quorum.now = [2], quorum.now + 3.0
    assert quorum.renew("mine") is State.ADMITTED
    for body in delayed:
        quorum.execute(0, body)
    quorum.away, quorum.now = (), quorum.now + 8.0
    assert quorum.enter("other") is State.WAITING


def test_a_delayed_write_back_does_not_revive_a_lease_after_others_have_held_the_lock(quorum: Quorum) -> None:
    quorum.leave("holder")
    quorum.away = [0, 2]
    with pytest.raises(Unavailable):
        quorum.enter("vain")  # now the counters differ, so the next token is written back
    quorum.away, quorum.silent = (), [0]
    assert quorum.enter("mine") is State.ADMITTED
    quorum.now, quorum.silent, quorum.away = quorum.now + 8.0, (), [0, 2]
    with pytest.raises(Unavailable):
        quorum.renew("mine")
    quorum.now, quorum.away = quorum.now + 3.0, [1]
    assert quorum.enter("other") is State.ADMITTED
    quorum.leave("other")
    take, mark = quorum.undelivered
    quorum.execute(0, take), quorum.execute(0, mark)
    quorum.away = ()
    assert quorum.renew("mine") is State.GONE


def test_an_emptied_node_does_not_revive_a_lease_after_others_have_held_the_lock(quorum: Quorum) -> None:
    def renew_on_one_node(seconds: int) -> None:
        for _ in range(seconds // 3):
            quorum.away = [1, 2]
            with pytest.raises(Unavailable):
                quorum.renew("holder")
            quorum.away = ()
            quorum.use(3)

    renew_on_one_node(12)
    assert quorum.enter("other") is State.ADMITTED
    quorum.leave("other")
    quorum.databases[1].forget()
    renew_on_one_node(15)
    assert quorum.has_vote(1)
    assert quorum.renew("holder") is State.GONE


def test_an_emptied_node_takes_a_lease_that_a_majority_has_although_later_tokens_were_issued(quorum: Quorum) -> None:
    quorum.now += 1.0
    quorum.enter("other", turnstile=Turnstile("lock", "y", 1))
    quorum.databases[1].forget()
    for _ in range(5):
        quorum.use(3)
        assert quorum.renew("holder") is State.ADMITTED
    quorum.away = [0]
    assert quorum.renew("holder") is State.ADMITTED


@pytest.mark.parametrize("id", ["holder", "waiter"])
def test_a_late_renewal_does_not_bring_back_a_claim_that_has_left(quorum: Quorum, id: str) -> None:
    quorum.enter("waiter")
    (late,) = quorum.engine.renew([(LOCK, Claim(id, 1, 10.0, "inbox"))])
    quorum.leave(id)
    assert quorum.call(late)[id].state is quorum.renew(id) is State.GONE
    assert id not in quorum.claims()


def test_a_holder_keeps_its_age_and_the_length_of_its_wait_when_it_is_renewed(quorum: Quorum) -> None:
    quorum.enter("next")
    quorum.now += 3.0
    quorum.leave("holder")
    for age_s in (3.0, 5.0, 7.0):
        assert quorum.renew("next") is State.ADMITTED
        (view,) = quorum.call(quorum.engine.look(LOCK)).claims
        assert (view.age_s, view.waited_s, view.remaining_s) == pytest.approx((age_s, 3.0, 10.0), abs=0.01)
        quorum.now += 2.0


@pytest.mark.parametrize("back_s", [0.0, HOUR_S])
def test_a_claim_that_waits_again_keeps_no_node_beyond_its_last_renewal(quorum: Quorum, back_s: float) -> None:
    """Two such claims could otherwise keep each other from a majority for ever."""
    assert quorum.renew("holder") is State.ADMITTED
    quorum.wall -= back_s
    quorum.away = [1, 2]
    for _ in range(4):
        with pytest.raises(Unavailable):
            quorum.enter("holder")
        quorum.now += 4.0
    quorum.away = [1]
    quorum.databases[2].execute(pack("DEL", f"{CHANNELS}quorum::lock%3Ax:h"), 1)
    assert quorum.enter("other") is State.ADMITTED


def test_a_claim_that_is_admitted_while_its_renewal_is_built_is_still_renewed(quorum: Quorum) -> None:
    quorum.enter("mine")
    requests = iter(quorum.engine.renew([(LOCK, Claim(id, 1, 10.0, "inbox")) for id in ("holder", "mine")]))
    next(requests)
    quorum.leave("holder")
    assert quorum.renew("mine") is State.ADMITTED
    assert [list(quorum.call(request)) for request in requests] == [["mine"]]


def test_a_turn_that_is_not_taken_ends_although_the_clocks_were_set_back(quorum: Quorum) -> None:
    quorum.enter("dead")
    quorum.leave("holder")
    quorum.wall -= HOUR_S
    quorum.enter("next")
    quorum.now += 1.0
    assert quorum.enter("next") is State.ADMITTED


def test_a_dead_waiter_expires_although_the_clocks_were_set_back(quorum: Quorum) -> None:
    quorum.enter("dead")
    quorum.wall -= HOUR_S
    quorum.use(12)
    assert quorum.claims() == []


def test_a_waiter_that_comes_after_the_clocks_were_set_back_is_the_last(quorum: Quorum) -> None:
    quorum.enter("first")
    quorum.wall -= HOUR_S
    quorum.enter("second")
    quorum.leave("holder")
    assert quorum.signals[-3:] == [b"afirst"] * 3


def test_an_emptied_node_gets_its_vote_back_although_its_clock_was_set_back(quorum: Quorum) -> None:
    quorum.databases[0].forget()
    quorum.use(3)
    quorum.wall -= HOUR_S
    quorum.use(6)
    assert not quorum.has_vote(0)
    quorum.use(7)
    assert quorum.has_vote(0)


def test_an_emptied_node_gets_its_vote_back_although_no_call_waits_for_it(quorum: Quorum) -> None:
    quorum.delays_s[2] = 0.01
    quorum.databases[2].forget()
    quorum.leave("holder")
    quorum.use(14)
    assert quorum.has_vote(2)


def test_a_new_quorum_begins_to_work_although_its_nodes_are_far_away() -> None:
    quorum = Quorum()
    quorum.delays_s = [0.3, 0.3, 0.3]
    assert quorum.enter("holder") is State.ADMITTED


def test_the_first_live_waiter_is_woken_behind_any_number_of_dead_ones(quorum: Quorum) -> None:
    for number in range(101):
        quorum.enter(f"dead {number}", ttl_s=1.0)
    quorum.now += 0.5
    quorum.enter("live")
    quorum.now += 1.0
    quorum.leave("holder")
    assert quorum.signals[-3:] == [b"alive"] * 3


def test_a_client_keeps_the_tokens_of_leases_that_it_renews(quorum: Quorum, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engines, "MOST_TOKENS", 2)
    for name in "abc":
        quorum.enter(name, turnstile=Turnstile("lock", name, 1))
        quorum.renew("holder")
    for database in quorum.databases[:2]:
        database.execute(pack("DEL", f"{CHANNELS}quorum::lock%3Ax:h"), 1)
    assert quorum.renew("holder") is State.ADMITTED


def test_a_listing_does_not_wait_for_a_silent_node(quorum: Quorum) -> None:
    quorum.silent = [2]
    assert [one.turnstile for one in quorum.call(quorum.engine.page("")).found] == [LOCK]


def test_a_listing_fails_while_most_nodes_fail_and_goes_on_with_another_majority(quorum: Quorum) -> None:
    for database in quorum.databases:
        database.execute(pack("MSET", *(f"other {number // 2}" for number in range(24_000))), 1)
    quorum.away = [0]
    page = quorum.call(quorum.engine.page(""))
    assert page.next
    quorum.away = [0, 1]
    with pytest.raises(Unavailable, match="served the list request"):
        quorum.call(quorum.engine.page("", page.next))
    quorum.away = [1]
    while page.next:
        page = quorum.call(quorum.engine.page("", page.next))
    assert [one.turnstile for one in page.found] == [LOCK]
    assert not quorum.nodes.scans


def test_one_emptied_node_sits_out_for_the_longest_ttl(quorum: Quorum) -> None:
    assert quorum.enter("long", HOUR_S, Turnstile("lock", "long", 1)) is State.ADMITTED
    quorum.databases[0].forget()
    quorum.use(30)
    assert not quorum.has_vote(0)


def test_an_emptied_majority_ends_long_leases_and_stops_all_locks_for_a_default_lease_only(quorum: Quorum) -> None:
    long, free = Turnstile("lock", "long", 1), Turnstile("lock", "free", 1)
    assert quorum.enter("long", HOUR_S, long) is State.ADMITTED
    quorum.databases[0].forget()
    quorum.use(30)
    quorum.databases[1].forget()
    with pytest.raises(LongLeasesLost):
        quorum.call(quorum.engine.look(long))
    (renewal,) = quorum.engine.renew([(long, Claim("long", 1, HOUR_S, "inbox"))])
    assert quorum.call(renewal)["long"].state is State.GONE
    quorum.use(14)
    with pytest.raises(Unavailable, match="lost their data"):
        quorum.enter("next", turnstile=free)
    quorum.use(2)
    assert quorum.enter("next", turnstile=free) is State.ADMITTED


def test_an_operator_who_ends_the_pause_readmits_an_emptied_majority(quorum: Quorum) -> None:
    for database in quorum.databases[:2]:
        database.forget()
    quorum.call(quorum.engine._board.end_delay())
    assert all(map(quorum.has_vote, range(3)))


def enter_together(quorum: Quorum, orders: list[str]) -> None:
    """Let waiters enter whose requests reach each node in its own order. A waiter's id is one letter."""
    for node, order in enumerate(orders):
        for id in order:
            quorum.execute(node, quorum.engine._attempt(LOCK, Claim(id, 1, 10.0, "inbox"), 0, waits=True).take)
    for id in orders[0]:
        assert quorum.enter(id) is State.WAITING  # which gets the same replies


def hand_over(quorum: Quorum, holder: str) -> str:
    """Release the lock, and return the waiter that has it two round trips later, without a poll."""
    quorum.signals.clear()
    quorum.rounds = 0
    quorum.leave(holder)
    woken = [signal[1:].decode() for signal, nodes in Counter(quorum.signals).items() if nodes >= 2]
    assert len(woken) == 1, f"no majority has woken one waiter: {quorum.signals}"
    assert quorum.renew(woken[0]) is State.ADMITTED
    assert quorum.rounds == 2
    return woken[0]


ORDERS = ["".join(order) for order in itertools.permutations("abc")]


@pytest.mark.parametrize("second", ORDERS)
@pytest.mark.parametrize("third", ORDERS)
def test_a_hand_over_takes_two_round_trips_in_whatever_order_waiters_reach_the_nodes(
    quorum: Quorum, second: str, third: str
) -> None:
    enter_together(quorum, ["abc", second, third])
    quorum.enter("Later")  # its id would put it first
    holders = ["holder"]
    for _ in range(4):
        holders.append(hand_over(quorum, holders[-1]))
    assert holders[-1] == "Later"


def test_a_waiter_sends_one_round_if_the_nodes_agree_on_the_order(quorum: Quorum) -> None:
    quorum.rounds = 0
    quorum.delays_s = [0.0, 0.001, 0.001]
    for id in "abc":
        quorum.enter(id)
    assert quorum.rounds == 3


def test_a_waiter_that_has_missed_its_turn_on_one_node_keeps_its_place(quorum: Quorum) -> None:
    enter_together(quorum, ["ab"] * 3)
    (waiters,) = quorum.databases[0].execute(pack("KEYS", "*:w"), 1)[0][0]
    quorum.databases[0].execute(pack("ZINCRBY", waiters, "10", "a"), 1)
    assert quorum.renew("a") is State.WAITING
    quorum.away = [2]
    assert hand_over(quorum, "holder") == "a"


def test_a_waiter_that_has_missed_its_turn_on_all_nodes_stays_at_the_end(quorum: Quorum) -> None:
    enter_together(quorum, ["abc"] * 3)
    quorum.leave("holder")
    quorum.now += 0.2
    assert quorum.renew("b") is State.ADMITTED
    quorum.delays_s = [0.0, 0.0, 0.001]  # so the last node gets an undo, with the score
    assert quorum.renew("a") is State.WAITING
    quorum.away = [0]
    assert hand_over(quorum, "b") == "c"


def test_a_waiter_that_gives_up_in_its_turn_hands_the_turn_on(quorum: Quorum) -> None:
    enter_together(quorum, ["ab"] * 3)
    quorum.leave("holder")
    assert hand_over(quorum, "a") == "b"
