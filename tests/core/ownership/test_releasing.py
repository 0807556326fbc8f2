"""Which acquisition an anonymous release means, and what the records keep."""

from contextvars import Context
from functools import partial

import pytest

from holdfast import model
from holdfast._insides.threads_and_tasks import ThreadOrTask
from holdfast.core.locks import lease as leases
from holdfast.core.ownership import held_leases, releasing
from holdfast.errors import LeaseLost, Misuse
from holdfast.model import Signal, Turnstile
from tests.support.scripted import Box

KEY = "1 semaphore:x"


class Records:
    """The records of a client. Its threads have names, and the one called "ended" has ended."""

    def __init__(self, stage):
        self.stage = stage
        self.threads = {"me": ThreadOrTask(self), "other": ThreadOrTask(self), "ended": ThreadOrTask(Box())}
        self.running = "me"
        self.held = held_leases.HeldLeases(lambda: self.threads[self.running], stage.mutex, stops_thread=False)

    def acquire(self, story):
        """Acquire a permit in the thread that the story names first. Its other words say what happens then."""
        self.running, *facts = story.split()
        claim = self.stage.hold(Turnstile("semaphore", "x", 9))
        lease = leases.hand_out(leases.LeaseBase(self.stage.session, claim))
        push = partial(self.held.push, KEY, lease)
        acquisition = Context().run(push) if "elsewhere" in facts else push()
        if "for" in facts:
            acquisition.asker = self.threads[facts[-1]]
        acquisition.has_lease_block = "passed" in facts
        if "settled" in facts:
            self.settle()
        if "lost" in facts:
            self.stage.registry.revoke(claim, "evicted")
        if "released" in facts:
            lease._give_up()
        self.running = "me"
        return lease

    def settle(self):
        return releasing.settle(self.held, KEY, "x")


@pytest.mark.parametrize(
    ("stories", "meant"),
    [
        ("me, me, me elsewhere", [1, 0, 2, Misuse]),
        ("me elsewhere, me elsewhere", [1, 0]),
        ("me elsewhere lost, me elsewhere", [Misuse, 1]),
        ("me elsewhere lost, me elsewhere lost", [LeaseLost, LeaseLost, Misuse]),
        ("me elsewhere, ended for me", [0, 1]),
        ("ended, ended for me, ended", [1, 0, 2]),
        ("other", [Misuse]),
        ("other for me", [Misuse]),
        ("ended for other", [Misuse]),
        ("ended passed", [Misuse]),
        ("other, ended", [1, Misuse]),
        ("other lost, ended", [Misuse, 1]),
        ("me released, other", [None, Misuse]),
        ("me released, ended", [Misuse]),
        ("me settled released, ended", [Misuse]),
        ("other settled, ended", [1]),
        ("me settled, ended", [0]),
    ],
)
def test_each_release_frees_its_own_acquisition_or_one_left_behind_and_never_guesses(stage, stories, meant):
    records = Records(stage)
    acquired = [records.acquire(story) for story in stories.split(", ")]
    for expected in meant:
        if isinstance(expected, type):
            with pytest.raises(expected):
                records.settle()
        elif expected is None:
            assert records.settle() is None
        else:
            assert records.settle() is acquired[expected]
            assert not acquired[expected]._claim_state.watchers
            acquired[expected]._give_up()


def test_only_the_last_losses_are_remembered_and_releases_do_not_displace_them(stage, monkeypatch, caplog):
    monkeypatch.setattr(held_leases, "REMEMBERED", 2)
    records = Records(stage)
    for story in ["me lost"] * 3 + ["me released"] * 3:
        records.acquire(story)
    assert [found.is_lost for found in records.held.acquisitions(KEY)] == [True, True, False]
    assert caplog.text.count("has not released its earlier lease") == 1
    for found in records.held.acquisitions(KEY):
        assert [records.held.count_release(found) for _ in range(2)] == [True, False]
        assert [records.held.remove(found) for _ in range(2)] == [True, False]
    assert not records.held.by_key


@pytest.mark.parametrize(
    ("story", "lines"), [("ended", 1), ("ended passed", 0), ("ended for me", 0), ("me for ended", 0)]
)
def test_a_lease_that_was_left_behind_is_logged_once_when_others_have_waited_for_a_ttl(stage, caplog, story, lines):
    records = Records(stage)
    claim = records.acquire(story)._claim_state
    for at in (1, 12.75, 13, 30):
        stage.until(at)
        stage.session.deliver(Signal(model.WANTED, claim.claim.id))
        assert caplog.text.count("others wait") == (lines if at >= 13 else 0)


def test_a_lease_is_lent_to_its_own_work_for_as_long_as_its_transaction_exists(stage):
    records = Records(stage)
    lease = records.acquire("me")
    held = records.held
    assert held.lent(KEY) is None
    held.forget(KEY, lambda found: found is lease)
    transaction = Box()
    held.lend(KEY, lease, transaction)
    held.forget(KEY, lambda found: found is not lease)
    assert held.lent(KEY) is lease
    assert Context().run(held.lent, KEY) is None
    with pytest.raises(Misuse):
        records.settle()
    del transaction
    assert not held.by_key
