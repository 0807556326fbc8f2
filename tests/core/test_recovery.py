"""How clients date a loss by its mark. Of a mark's two ages, each use takes the one that is safe."""

import zlib
from unittest.mock import Mock

import pytest

from holdfast import model
from holdfast.core import recovery
from holdfast.errors import Unsupported
from holdfast.model import ClaimView, Snapshot
from tests.support.scripted import START_S, done, says
from tests.support.stage import since_start

LIFE = b"%08x" % zlib.crc32(b"life")
AGES = pytest.mark.parametrize("ages", [(3, 4), (4, 3)])


def mark(payload, ages, kept_s=recovery.LOSS_KEPT_S):
    by_clock_s, by_ttl_s = ages
    view = ClaimView("mark", 1, 1, True, "", payload, by_clock_s, kept_s - by_ttl_s)
    return says(Snapshot(model.MARK, "loss", 1, (view,)))


def pause_ends_at(stage):
    pause = stage.continuity.recovery_delay()
    return pause and since_start(stage.time + pause.left_s)


@AGES
@pytest.mark.parametrize(
    ("head", "silent_s", "ends_at"),
    [(LIFE, 4, 13), (LIFE, 3.25, 15), (LIFE + b"+2000!", 5.5, 11), (LIFE + b"+2000!", 5.25, 15), (b"0" * 8, 9, 15)],
)
def test_a_loss_counts_from_a_mark_only_if_that_is_certainly_about_the_same_loss(stage, ages, head, silent_s, ends_at):
    stage.latency_s = 0.5
    stage.continuity.heard_at = START_S - silent_s
    stage.continuity.lost("restart", life="life")
    stage.answers["look"] = [done, mark(head + b" why", ages)]
    stage.run(recovery.share(stage.session))
    is_replaced = ends_at == 15
    assert pause_ends_at(stage) == ends_at
    assert len(stage.sent("leave")) == len(stage.queue(recovery.LOSS)) == is_replaced
    assert stage.continuity.noticed_mark_id == (stage.queue(recovery.LOSS)[0].id if is_replaced else "mark")
    assert not stage.continuity.undated()


@pytest.mark.parametrize(
    ("facts", "ending", "ends_at"),
    [({}, b" why", 15), ({"binds": True}, b"! why", 15), ({"least_age_s": 2}, b"+2000 why", 13)],
)
def test_the_first_to_notice_a_loss_leaves_a_mark_that_outlives_it(stage, facts, ending, ends_at):
    stage.continuity.heard_at = START_S - 9
    stage.continuity.lost("why", life="life", **facts)
    stage.run(recovery.share(stage.session))
    (claim,) = stage.sent("renew")[0].args
    assert (claim.payload, claim.inbox, claim.ttl_s) == (LIFE + ending, "", recovery.LOSS_KEPT_S)
    assert pause_ends_at(stage) == ends_at


@AGES
@pytest.mark.parametrize(
    ("ending", "noticed", "ends_at"),
    [(b"! why", None, 12), (b"+2000! why", None, 10), (b" why", None, None), (b"! why", "mark", None)],
)
def test_a_client_joins_only_a_binding_pause_that_it_has_not_kept_yet(stage, ages, ending, noticed, ends_at):
    stage.continuity.noticed_mark_id = noticed
    stage.answers["look"] = [done, mark(LIFE + ending, ages)]
    stage.run(recovery.share(stage.session))
    assert pause_ends_at(stage) == ends_at


@pytest.mark.parametrize(("by_clock_s", "ends_at"), [(31, 14), (45, None), (86_400, None)])
def test_an_old_mark_whose_ttl_has_begun_anew_starts_no_pause(stage, by_clock_s, ends_at):
    stage.answers["look"] = [done, mark(LIFE + b"! why", (by_clock_s, 1))]
    stage.run(recovery.share(stage.session))
    assert pause_ends_at(stage) == ends_at


@pytest.mark.parametrize(("age_s", "ending"), [(3, b"! why"), (15, b" why")])
def test_a_mark_that_replaces_one_in_force_binds_too(stage, age_s, ending):
    stage.continuity.lost("why", life="life")
    stage.answers["look"] = [done, mark(b"00000000! another", (age_s, age_s))]
    stage.run(recovery.share(stage.session))
    assert [view.payload for view in stage.queue(recovery.LOSS)] == [LIFE + ending]


@pytest.mark.parametrize(("silent_s", "is_replaced"), [(0.5, False), (0.125, True)])
def test_a_fresh_mark_is_not_replaced_for_its_rounding_and_shortens_no_pause(stage, silent_s, is_replaced):
    stage.continuity.heard_at = START_S - silent_s
    stage.continuity.lost("why", life="life", binds=True)
    stage.answers["look"] = [done, mark(LIFE + b"! why", (0.25, 1))]
    stage.run(recovery.share(stage.session))
    assert len(stage.sent("leave")) == is_replaced
    assert pause_ends_at(stage) == 15


def test_a_busy_client_makes_an_idle_clients_mark_binding_and_keeps_its_time(stage):
    stage.continuity.heard_at = START_S - 9
    stage.continuity.lost("why", life="life", binds=True)
    stage.answers["look"] = [done, mark(LIFE + b" why", (3, 3))]
    stage.run(recovery.share(stage.session))
    assert [view.payload for view in stage.queue(recovery.LOSS)] == [LIFE + b"+3000! why"]
    assert pause_ends_at(stage) == 12


@pytest.mark.parametrize(("binds", "ending"), [(False, b" why"), (True, b"+3000! why")])
def test_an_earlier_loss_does_not_take_the_time_of_a_later_one_from_its_mark(stage, binds, ending):
    stage.continuity.heard_at = START_S - 1
    stage.continuity.lost("earlier", life="former life", binds=binds)
    stage.continuity.heard_at = START_S
    stage.until(2)
    stage.rival(recovery.LOSS, ttl_s=recovery.LOSS_KEPT_S, payload=LIFE + b" why")
    stage.until(5)
    stage.continuity.lost("why", life="life")
    stage.run(recovery.share(stage.session))
    assert [view.payload for view in stage.queue(recovery.LOSS)] == [LIFE + ending]
    assert pause_ends_at(stage) == 17
    assert not stage.continuity.undated()


def test_a_loss_that_another_task_has_dated_meanwhile_replaces_no_mark(stage):
    stage.continuity.lost("earlier", life="former life")
    (earlier,) = stage.continuity.undated()

    def date_and_answer(look):
        stage.continuity.date(earlier, 0.0)
        return look()

    stage.rival(recovery.LOSS, ttl_s=recovery.LOSS_KEPT_S, payload=LIFE + b" why")
    stage.answers["look"] = [done, date_and_answer]
    stage.run(recovery.share(stage.session))
    assert [view.id for view in stage.queue(recovery.LOSS)] == ["rival"]


@AGES
@pytest.mark.parametrize(("lost_s", "ends_at"), [(4.25, None), (3.75, 11.25)])
def test_an_operator_ends_only_the_losses_that_certainly_came_before(stage, ages, lost_s, ends_at):
    stage.latency_s = 0.5
    stage.continuity.lost("restart", lost_s)
    stage.answers["look"] = [mark(b"60", ages, 60)]
    stage.run(recovery.share(stage.session))
    assert pause_ends_at(stage) == ends_at


@pytest.mark.parametrize(
    ("age_s", "ended_s", "own_s", "pause"),
    [
        (3, 50, 99, (10, "shared")),
        (3, 5, 99, None),
        (13, 50, 99, None),
        (3, 50, 1, (14, "own")),
        (3, 50, 9, (10, "shared")),
    ],
)
def test_the_current_delay_is_the_longest_that_has_not_ended(stage, age_s, ended_s, own_s, pause):
    stage.continuity.lost("own", own_s)
    stage.answers["look"] = [mark(b"60", (ended_s, 0), 60), mark(LIFE + b"+2000 shared", (age_s, 0))]
    assert stage.run(recovery.current_delay(stage.session)) == pause


@pytest.mark.parametrize(
    ("capabilities", "keeps_marks", "shares"),
    [
        ({}, True, True),
        ({"tied": True}, True, True),
        ({"weighted": False}, False, False),
        ({"ttl_s": 9}, False, False),
    ],
)
def test_nothing_is_sent_to_an_engine_that_cannot_keep_the_mark(new_stage, capabilities, keeps_marks, shares):
    stage = new_stage(**capabilities)
    assert recovery.keeps_marks(stage.engine.capabilities) is keeps_marks
    stage.run(recovery.share(stage.session))
    assert stage.run(recovery.current_delay(stage.session)) is None
    assert stage.outcome(recovery.end_delay(stage.session)) == (None if shares else Unsupported, 0)
    assert bool(stage.calls) is shares


@pytest.mark.parametrize(("recovery_s", "kept_s"), [(None, 60), (100, 102)])
def test_the_end_of_a_pause_is_kept_for_as_long_as_a_pause_can_last(stage, recovery_s, kept_s):
    stage.continuity.recovery_s = recovery_s
    stage.run(recovery.end_delay(stage.session))
    (view,) = stage.queue(recovery.ENDED)
    assert view.remaining_s == int(view.payload) == kept_s


@pytest.mark.parametrize("protocol", [recovery.share, recovery.current_delay, recovery.end_delay])
def test_an_engines_own_board_replaces_the_marks(stage, protocol):
    stage.continuity.board = Mock(share=stage.engine.ping, end_delay=stage.engine.ping)
    stage.run(protocol(stage.session))
    assert stage.ops() == ["ping"]
