"""The records of acquisitions may change while another thread goes through them."""

import sys

import holdfast
from holdfast.core.ownership.held_leases import HeldLeases
from holdfast.engines.memory import MemoryEngine


def test_a_release_does_not_disturb_the_search_for_the_block_of_a_lost_lease() -> None:
    with holdfast.Client(MemoryEngine()) as client, client.lock("guard") as guard:
        pool = client.semaphore("pool", 100)
        for _ in range(100):
            pool.acquire()
        released = []

        def release_at_each_line(frame, event, _):
            """Do what another thread may do between any two steps of the search."""
            if not frame.f_code.co_qualname.startswith(HeldLeases.will_be_released.__qualname__):
                return None
            if event == "line" and len(released) < 50:
                released.append(pool.release())
            return release_at_each_line

        former = sys.gettrace()
        sys.settrace(release_at_each_line)
        try:
            has_block = client.session.held_leases.will_be_released(guard._claim_state)
        finally:
            sys.settrace(former)
        assert released
        assert has_block
