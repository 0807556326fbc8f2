"""A program's exit finds a claim that another thread is giving up at that moment."""

from types import SimpleNamespace

from holdfast._clients.last_release import _in_queues


def test_a_claim_that_moves_to_the_unreleased_ones_between_two_reads_is_found():
    claim_state = SimpleNamespace(ended="released")

    class MovesAfterRead(dict):
        def values(self):
            read = list(super().values())
            unreleased.update(live)
            live.clear()
            return read

    live = MovesAfterRead(id=claim_state)
    unreleased = MovesAfterRead()
    session = SimpleNamespace(claim_states=live, registry=SimpleNamespace(unreleased=unreleased))
    assert claim_state in _in_queues(session)
