"""`Share.owned` reuses its snapshot, but never one that a change has outdated."""

import threading

import pytest

import holdfast
from holdfast.core import claim_layers
from holdfast.core.claim_state import REFUTED
from holdfast.engines.memory import MemoryEngine
from holdfast.lab.servers import eventually


@pytest.fixture
def client():
    with holdfast.Client(MemoryEngine()) as client:
        yield client


@pytest.fixture
def share(client):
    with client.partitions("p", 4).join() as share:
        eventually(lambda: len(share.owned) == 4)
        yield share


def test_a_snapshot_does_not_change(share):
    before = share.owned
    share.leave()
    assert (len(before), 3 in before, len(share.owned)) == (4, True, 0)


def test_no_caller_can_change_the_snapshot_of_the_others(share):
    with pytest.raises(TypeError):
        del share.owned[0]
    assert share.owned.copy().pop(0) is share.owned[0]


def test_a_lease_is_not_listed_while_its_release_is_under_way(client, share, monkeypatch):
    listed = []
    leave = client.session.engine._leave

    def listing_leave(*arguments):
        listed.append(lease in share.owned.values())
        return leave(*arguments)

    with share.owned[0] as lease:
        monkeypatch.setattr(client.session.engine, "_leave", listing_leave)
    assert listed
    assert not any(listed)


def test_an_expired_lease_is_not_listed_before_anybody_has_reported_it(client, share, monkeypatch):
    now = client.session.runtime.now
    reader = threading.current_thread()
    with monkeypatch.context() as patch:
        patch.setattr(client.session.runtime, "now", lambda: now() + 1e6 * (threading.current_thread() is reader))
        assert not share.owned


def test_a_thread_that_gets_a_reused_snapshot_counts_as_working_on_it(client, share):
    users = share.owned[0]._claim_state.users
    is_counted = []

    def poll():
        assert len(share.owned) == 4
        is_counted.append(client.session.runtime.thread_or_task() in users)

    thread = threading.Thread(target=poll)
    thread.start()
    thread.join()
    assert is_counted == [True]


def test_a_lease_that_the_helper_process_found_lost_is_not_listed(client, monkeypatch):
    helper_deadline = [0.0]
    mark_held = client.session.mark_held

    def mark_held_with_helper(_, claim_state):
        mark_held(claim_state)
        claim_layers.renew_also_by(claim_state, lambda: helper_deadline[0])

    monkeypatch.setattr(type(client.session), "mark_held", mark_held_with_helper)
    with client.partitions("p", 1).join() as share:
        eventually(lambda: 0 in share.owned)
        lease = share.owned[0]
        helper_deadline[0] = REFUTED
        assert not lease.is_held
        assert not share.owned
