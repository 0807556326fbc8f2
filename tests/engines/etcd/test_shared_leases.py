"""A client's claims share one lease of etcd's. Each of them still ends, and none is alive again once it has."""

import base64
import functools
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from holdfast import OutcomeUnknown, Unavailable
from holdfast._util.clock import monotonic
from holdfast.engines import resolve
from holdfast.engines.etcd.engine import RENEW_BATCH
from holdfast.engines.etcd.links import EtcdLink
from holdfast.lab.servers import eventually
from holdfast.lab.servers.etcd import EtcdServer
from holdfast.model import Claim, ClaimStatus, State, Turnstile
from tests.support.observer import Observer

pytestmark = pytest.mark.live

LOCK = Turnstile("lock", "x", 1)
TTL_S = 60.0


class Direct:
    """One link to etcd, without the session that would renew and retry."""

    def __init__(self, url: str) -> None:
        self.engine = resolve(url, "", None)
        self.link: EtcdLink = self.engine.blocking_link()
        self.send = functools.partial(self.link._calls.exchange, until=monotonic() + 120)

    def claim(self, id: str) -> Claim:
        return Claim(id, 1, TTL_S, self.link.inbox)

    def enter(self, id: str, turnstile: Turnstile = LOCK) -> ClaimStatus:
        return self.link.call(self.engine.enter(turnstile, self.claim(id), False), 30.0)

    def renew(self, id: str) -> ClaimStatus:
        (request,) = self.engine.renew([(LOCK, self.claim(id))])
        return self.link.call(request, 30.0)[id]

    def queue(self) -> list[str]:
        return [claim.id for claim in self.link.call(self.engine.look(LOCK), 30.0).claims]

    def begin_to_extend_after_a_ttl(self) -> Any:
        """Return the first requests with which the link extends its lease when none of its claims was renewed."""
        (lease,) = self.link.state.leases.values()
        for own in lease.claims.values():
            own.end = 0.0
        return next(self.link.state.extend([lease]))


@pytest.fixture
def direct(etcd_url: str) -> Iterator[Direct]:
    direct = Direct(etcd_url)
    yield direct
    direct.link.close()


@pytest.mark.parametrize(("again", "state"), [(Direct.renew, State.GONE), (Direct.enter, State.TOMBSTONED)])
def test_a_claim_whose_deletion_is_under_way_is_not_confirmed(
    direct: Direct, again: Callable[[Direct, str], ClaimStatus], state: State
) -> None:
    """Its caller would hold the lock, and the next one would get it when the deletion arrives."""
    direct.enter("late")
    deletion = direct.begin_to_extend_after_a_ttl()
    assert again(direct, "late").state is state
    direct.send(deletion)
    assert direct.queue() == []


def test_a_claim_that_was_attached_without_a_reply_ends(direct: Direct) -> None:
    direct.enter("handed on")
    (detach,) = direct.engine.renew([(LOCK, direct.claim("handed on")._replace(inbox=""))])
    direct.link.call(detach, 30.0)
    attach = direct.link.turnstiles.renew([(LOCK, direct.claim("handed on"))])
    move = attach.send(direct.send(next(attach)))
    assert direct.send(move)[0].succeeded
    with pytest.raises(OutcomeUnknown):
        attach.send([OutcomeUnknown("no reply")])
    direct.send(direct.begin_to_extend_after_a_ttl())
    assert direct.queue() == []


def test_a_full_batch_is_renewed_although_each_lock_also_has_a_claim_that_is_gone(direct: Direct) -> None:
    """etcd refuses a transaction of more than 128 operations."""
    locks = [Turnstile("lock", f"x{number}", 1) for number in range(RENEW_BATCH)]
    for lock in locks:
        direct.enter(f"holds {lock.name}", lock)
    items = [(lock, direct.claim(f"{how} {lock.name}")) for lock in locks for how in ("holds", "gone")]
    (request,) = direct.engine.renew(items)
    states = [status.state for status in direct.link.call(request, 30.0).values()]
    assert states == [State.ADMITTED, State.GONE] * RENEW_BATCH


@pytest.mark.parametrize("api_name", ["sync"])
def test_a_claim_that_entered_without_a_reply_is_removed_however_long_its_release_fails(
    etcd_url: str, connect: Callable[..., Any], observer: Callable[[str], Observer], monkeypatch: pytest.MonkeyPatch
) -> None:
    client, look, ttl_s = connect(etcd_url), observer(etcd_url), 2.0
    client.lock("keeps the lease alive", ttl_s=ttl_s).acquire()

    def no_reply(*args: Any) -> Iterator[Any]:
        raise OutcomeUnknown("no reply")
        yield

    for step in ("_entered", "_adopt", "leave"):
        monkeypatch.setattr(client.session.runtime.link.turnstiles, step, no_reply)
    with pytest.raises(Unavailable):
        client.lock("x", ttl_s=ttl_s).acquire(timeout_s=0.1)
    time.sleep(1.1 * ttl_s)
    monkeypatch.undo()
    eventually(lambda: look.claims("x") == ())


def test_the_notes_of_a_free_lock_expire_while_their_client_stays_active(
    direct: Direct, etcd_session: EtcdServer
) -> None:
    def enter(id: str, *, nowait: bool = False) -> State:
        return direct.link.call(direct.engine.enter(LOCK, claim(id), nowait), 30.0).state

    def claim(id: str) -> Claim:
        return direct.claim(id)._replace(ttl_s=4.0)

    def renew(id: str) -> ClaimStatus:
        (request,) = direct.engine.renew([(LOCK, claim(id))])
        return direct.link.call(request, 30.0)[id]

    def leave(id: str) -> None:
        assert direct.link.call(direct.engine.leave(LOCK, id, False), 30.0)

    def keys() -> list[bytes]:
        everything = etcd_session.request("kv/range", {"key": "AA==", "range_end": "AA=="})
        return [base64.b64decode(found["key"]).rpartition(b"/")[2] for found in everything.get("kvs", [])]

    assert [enter("first"), enter("waiter")] == [State.ADMITTED, State.WAITING]
    leave("first")
    assert not renew("waiter").wanted
    assert enter("try", nowait=True) is State.BUSY
    assert renew("waiter").wanted
    leave("waiter")
    assert keys() == [b"l", b"w"]
    (claims_lease,) = direct.link.state.leases.values()

    def keys_after_a_renewal() -> list[bytes]:
        assert direct.send(next(direct.link.state.extend([claims_lease])))
        return keys()

    eventually(lambda: keys_after_a_renewal() == [], 30)
