"""What a candidate, a leader and a hand-over send and record, and when."""

import pytest

from holdfast import AcquireTimeout, LeaseLost, Misuse, OutcomeUnknown, Unavailable
from holdfast.core import election, hand_over
from holdfast.core.hand_over_requests import StoredRequest, read_requests, should_step_aside
from holdfast.core.leadership_record import LeadershipRecord
from holdfast.model import NEVER_S, UNBOUNDED, Fence, Turnstile
from tests.support.recipes import enter, evict, late, new_ops
from tests.support.scripted import request_lost, unavailable
from tests.support.stage import TTL_S, Cancelled, fails, since_start

ELECTION = Turnstile("election", "e", 1, announces=True)
REQUESTS = Turnstile("handover", "e", UNBOUNDED, announces=True)
RULES = election.ElectionRules(ELECTION, TTL_S, None)


def lead(stage, rules=RULES, timeout_s=None):
    lease = election.candidate(stage.session, rules, b"first")
    term = election.Candidacy(b"first")
    assert stage.run(election.campaign(stage.session, lease, term, timeout_s))
    return lease, term


def queue_up(stage, *owners):
    for owner in owners:
        enter(stage, ELECTION, owner, weight=1, owner=f"{owner[0]}:1")


def begin(stage, token_offset=0):
    """Store the record of the rival that holds the lock."""
    claim = stage.queue(ELECTION)[0]
    fence = Fence(ELECTION.address, claim.token, claim.id, 1)
    version = stage.ask(stage.engine.open(ELECTION.address, fence)).version
    record = LeadershipRecord(claim.owner, claim.token + token_offset, stage.time, stage.time)
    stage.ask(stage.engine.put(ELECTION.address, fence, version, "op", record.dump(), ()))


def ask(stage, leader_id, to=None):
    enter(stage, REQUESTS, f"{leader_id} {to}", payload=StoredRequest("", leader_id, to, 7).dump())


def asked(stage, at):
    stage.until(at)
    return [(request.leader, request.stay_out_s) for request in stage.run(read_requests(stage.session, ELECTION))]


def test_the_record_has_each_step_at_its_own_time(stage):
    session = stage.session
    stage.answers["open"] = [late(stage, 1)]
    lease, term = lead(stage)
    assert term.predecessor is None
    stage.until(2)
    term.note("", "warm", stage.time)
    term.note("loaded", "", stage.time)
    stage.run(term.update(session, lease, b"second"))
    stage.run(term.update(session, lease, None))
    assert stage.outcome(term.update(session, lease, "text"))[0] is Misuse
    leader = stage.run(election.leader(session, RULES))
    assert (leader.payload, leader.state, since_start(leader.since), leader.age_s) == (b"second", "warm", 0, 2)
    stage.until(3)
    stage.run(term.resign(session, lease))
    assert stage.outcome(term.update(session, lease, None))[0] is LeaseLost
    stage.until(4)
    assert lead(stage)[1].predecessor == ("test", True)
    evict(stage, ELECTION)
    lead(stage)
    history = stage.run(election.history(session, RULES, None))
    assert [(change.what, change.why, [since_start(at) for _, at in change.steps]) for change in history] == [
        ("test leads", "no earlier leader is recorded", [0, 1, 2]),
        ("test leads after test", "test resigned", [3, 4, 4]),
        ("test leads after test", "test stopped without resigning", [4, 4]),
    ]


def test_the_history_keeps_a_leaders_first_twenty_steps(stage):
    assert stage.run(election.history(stage.session, RULES, None)) == []
    lease, term = lead(stage)
    for number in range(2, 30):
        term.note(str(number), "", stage.time)
    stage.run(term.resign(stage.session, lease))
    assert stage.run(election.history(stage.session, RULES, None))[0].steps[-1].what == "20"


@pytest.mark.parametrize("op", ["look", "open", "put"])
def test_each_step_of_a_campaign_is_retried_until_the_timeout(stage, op):
    stage.answers[op] = [request_lost] * 99
    with pytest.raises(Unavailable):
        lead(stage, timeout_s=2)
    assert since_start(stage.time) == 2
    stage.assert_tidy()


@pytest.mark.parametrize(
    ("tied", "on_unsure", "stop_s", "terms"),
    [
        (False, None, None, (False, 1.5)),
        (False, None, 3, (False, 3)),
        (False, "stop", None, (True, None)),
        (True, None, None, (True, None)),
        (True, "keep_until_deadline", None, (False, None)),
    ],
)
@pytest.mark.parametrize("waits", [True, False])
def test_a_leader_that_stops_early_is_renewed_at_once_after_a_wait(new_stage, tied, on_unsure, stop_s, terms, waits):
    stage = new_stage(tied=tied)
    if waits:
        stage.rival(ELECTION)
    rules = election.rules(stage.engine.capabilities, "e", TTL_S, on_unsure, stop_s)
    lease = election.candidate(stage.session, rules, b"")
    stage.start(election.campaign(stage.session, lease, election.Candidacy(b""), None))
    stage.until(0.5)
    stage.remove("rival", ELECTION)
    stage.until(1)
    assert (lease.terms.ends_when_unsure, lease.terms.stop_s, lease.claim.ttl_s) == (*terms, TTL_S)
    assert [at for at in stage.times("renew") if at or not waits] == ([0.5] if waits and terms[1] else [])


def test_a_candidate_that_stops_when_unsure_confirms_its_lease_before_it_leads(stage):
    lease = election.candidate(stage.session, election.rules(stage.engine.capabilities, "e", TTL_S, "stop"), b"")

    class Disturbed(election.Candidacy):
        async def take(self, session, claim_state, deadline):
            await super().take(session, claim_state, deadline)
            claim_state.renewal_failed("the connection broke", session.runtime.now(), session.runtime.now() + 1)

    assert stage.outcome(election.campaign(stage.session, lease, Disturbed(b""), None)) == (True, 0)
    assert (lease.unsure, bool(lease.ended), stage.times("renew")) == (False, False, [0])


@pytest.mark.parametrize(("answer", "outcome"), [(unavailable, None), (fails(Cancelled()), Cancelled)])
def test_a_failed_note_of_resignation_does_not_delay_the_release(stage, answer, outcome):
    lease, term = lead(stage)
    stage.answers["put"] = [answer]
    assert stage.outcome(term.resign(stage.session, lease)) == (outcome, 0)
    assert not stage.queue(ELECTION)


@pytest.mark.parametrize("trouble", ["expired", "released", "unanswered write"])
def test_no_resignation_is_written_without_a_lease_and_a_known_version(stage, trouble):
    lease, term = lead(stage)
    if trouble == "expired":
        stage.time += TTL_S
    elif trouble == "released":
        stage.release(lease)
    else:
        stage.answers["put"] = [request_lost] * 99
        assert stage.outcome(term.update(stage.session, lease, None))[0] is OutcomeUnknown
    stage.calls.clear()
    stage.outcome(term.resign(stage.session, lease))
    assert not stage.sent("put")


@pytest.mark.parametrize(("token_offset", "began", "age_s"), [(-1, False, None), (0, True, 0), (1, True, None)])
def test_only_its_own_record_describes_a_leader(stage, token_offset, began, age_s):
    queue_up(stage, "a")
    stage.rival(ELECTION, ttl_s=2)
    begin(stage, token_offset)
    state = stage.run(election.read_state(stage.session, ELECTION))
    assert (state.began, state.leader.age_s, state.first_end_s) == (began, age_s, 2)
    assert state.leader.token == stage.queue(ELECTION)[0].token


@pytest.mark.parametrize(
    ("names", "steps_aside", "ops"),
    [
        ([None], False, "look"),
        (["z"], False, "look look"),
        (["z", "b", "test"], True, "look look"),
        (["test", "b"], False, "look look"),
    ],
)
def test_the_earliest_request_that_can_be_met_decides_who_steps_aside(stage, names, steps_aside, ops):
    queue_up(stage, "a", "b")
    for name in names:
        ask(stage, "a", name)
    assert stage.run(should_step_aside(stage.session, ELECTION, NEVER_S)) is steps_aside
    assert new_ops(stage) == ops


def test_an_engine_without_groups_elects_without_looking_for_requests(new_stage):
    stage = new_stage(groups=False)
    lead(stage)
    assert new_ops(stage) == "enter open put"


@pytest.mark.parametrize(("is_asked", "resigns"), [(True, False), (False, True), (True, True)])
def test_a_leader_hears_its_own_request_once_and_only_while_it_leads(stage, is_asked, resigns):
    lease, _ = lead(stage)
    heard = []
    hand_over.call_on_request(stage.session, lease, heard.append)
    ask(stage, "an earlier leader")
    stage.until(6)
    assert stage.times("look", REQUESTS)[-1] == 5.01
    stage.latency_s = 0.25
    if is_asked:
        ask(stage, lease.claim.id)
    stage.until(6.1)
    if resigns:
        stage.registry.drop(lease)
    stage.until(7)
    assert heard == ([] if resigns else [("host", 7)])
    assert not stage.running("hand-over")
    assert not stage.session.turnstile_watchers
    assert not lease.watchers


def test_a_hand_over_keeps_one_request_for_whoever_stands_in_the_way(stage):
    queue_up(stage, "a", "b")
    begin(stage)
    handing = stage.start(hand_over.hand_over(stage.session, RULES, "c", 7, None))
    assert asked(stage, 1) == []
    queue_up(stage, "c")
    assert asked(stage, 2) == [("a", 7)]
    evict(stage, REQUESTS)
    assert asked(stage, 12) == [("a", 7)]
    evict(stage, ELECTION)
    assert asked(stage, 12.1) == [("a", 7)]
    begin(stage)
    assert asked(stage, 12.2) == [("b", 0)]
    evict(stage, ELECTION)
    begin(stage)
    assert stage.finish(handing).result.id == "c"
    assert len(stage.sent("enter")) == 3
    assert len(stage.sent("read")) < 30
    assert not stage.session.turnstile_watchers
    stage.assert_tidy()


@pytest.mark.parametrize("has_waited", [True, False])
def test_a_candidate_of_the_leaders_process_succeeds_it_only_if_it_has_waited_behind_it(stage, has_waited):
    queue_up(stage, "a", *["again"] * has_waited)
    begin(stage)
    handing = stage.start(hand_over.hand_over(stage.session, RULES, None, 0, 3))
    evict(stage, ELECTION)
    stage.until(1)
    queue_up(stage, "again")
    begin(stage)
    assert (stage.finish(handing).error is None) is has_waited


@pytest.mark.parametrize(
    ("owners", "has_begun", "to", "why"),
    [
        ("", False, None, "nobody leads"),
        ("a", False, None, "has not begun to lead"),
        ("a", True, None, "no other candidate stands by for election:e$"),
        ("ab", True, None, "a:1 still leads"),
        ("ab", True, "z", "no candidate 'z' stands by for election:e; these do: b:1$"),
    ],
)
def test_a_hand_over_that_times_out_says_why(stage, owners, has_begun, to, why):
    queue_up(stage, *owners)
    if has_begun:
        begin(stage)
    with pytest.raises(AcquireTimeout, match=why):
        stage.run(hand_over.hand_over(stage.session, RULES, to, 7, 0.5))
    assert since_start(stage.time) == 0.5
    assert (len(stage.sent("read")) > 10) is (why == "has not begun to lead")
    stage.assert_tidy()


def test_a_hand_over_that_times_out_names_an_unwanted_winner(stage):
    handing = stage.start(hand_over.hand_over(stage.session, RULES, "z", 0, 1))
    queue_up(stage, "a")
    begin(stage)
    assert str(stage.finish(handing).error).endswith("; a:1 leads now")


@pytest.mark.parametrize(("to", "stay_out_s"), [("", 0), (None, -1), (None, NEVER_S)])
def test_a_hand_over_with_wrong_options_is_refused(stage, to, stay_out_s):
    assert stage.outcome(hand_over.hand_over(stage.session, RULES, to, stay_out_s, 1)) == (Misuse, 0)


@pytest.mark.parametrize(("winner", "succeeds"), [("again", False), ("c", True)])
def test_the_former_leaders_process_is_no_successor_after_a_winner_that_never_began(stage, winner, succeeds):
    queue_up(stage, "a", "b")
    begin(stage)
    handing = stage.start(hand_over.hand_over(stage.session, RULES, None, 0, 1))
    evict(stage, ELECTION)
    queue_up(stage, winner)
    stage.until(0.1)
    evict(stage, ELECTION)
    begin(stage)
    assert (stage.finish(handing).error is None) is succeeds
