"""A holder stays in the queue of each node that refused it while a majority granted it. Its renewals deal with that."""

from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

from holdfast.engines.quorum.engine import QuorumEngine
from holdfast.errors import Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import QuorumServers, url_of
from holdfast.model import Claim, State, Turnstile

LOCK = Turnstile("lock", "x", 1)
HOLDER = "holdfast:quorum::lock%3Ax:h"


class BareMajority:
    """A claim that two of three nodes have granted. It waits on the first, where the lock is free now."""

    def __init__(self, servers: Any) -> None:
        self.servers = servers
        self.engine = QuorumEngine(url_of(servers))
        self.link = self.engine.blocking_link()
        self.claim = Claim("mine", 1, 60.0, self.link.inbox)

    def enter(self) -> None:
        # A request returns with a majority, and may pass a slow node by. A new node that is passed by sits out for the
        # longest TTL, so a short one comes first.
        for ttl_s in (1.0, 60.0):
            eventually(partial(self._is_granted_by_all, self.claim._replace(id="former", ttl_s=ttl_s)))
        self.forget_on(1, 2)
        assert self.link.call(self.engine.enter(LOCK, self.claim, False), 30.0).state is State.ADMITTED
        eventually(lambda: self.servers[0].command("EXISTS", HOLDER[:-1] + "w").startswith(b":1"))
        self.forget_on(0)

    def _is_granted_by_all(self, claim: Claim) -> bool:
        self.forget_on(0, 1, 2)
        self.link.call(self.engine.enter(LOCK, claim, True), 30.0)
        return all(map(self.is_held_on, range(3)))

    def forget_on(self, *nodes: int) -> None:
        for node in nodes:
            self.servers[node].command("DEL", HOLDER)

    def is_held_on(self, node: int) -> bool:
        return self.servers[node].command("EXISTS", HOLDER).startswith(b":1")

    def renew(self) -> State:
        (request,) = self.engine.renew([(LOCK, self.claim)])
        return self.link.call(request, 30.0)[self.claim.id].state


@pytest.fixture
def bare(tmp_path: Any) -> Iterator[BareMajority]:
    with QuorumServers(tmp_path, count=3) as quorum:
        bare = BareMajority(quorum.servers)
        try:
            bare.enter()
            yield bare
        finally:
            bare.link.close()


def test_an_admitted_claim_that_lost_its_majority_is_gone_and_does_not_wait_again(bare: BareMajority) -> None:
    """Its client may still have the signal of the admission, and would trust that for as long as the claim lives."""
    bare.forget_on(1, 2)
    assert bare.renew() is State.GONE


def test_a_renewal_takes_the_lock_on_a_node_where_its_holder_still_waits(bare: BareMajority) -> None:
    """With a bare majority, the failure of one node would end the lease."""
    eventually(lambda: bare.renew() is State.ADMITTED and bare.is_held_on(0))


def test_a_claim_with_an_unknown_token_is_not_gone_while_a_silent_node_may_have_it(bare: BareMajority) -> None:
    bare.engine = QuorumEngine(url_of(bare.servers))  # as in a client that attaches the lease
    bare.servers[2].kill()
    with pytest.raises(Unavailable, match="too few nodes answered"):
        bare.renew()
    bare.forget_on(1)
    assert bare.renew() is State.GONE
