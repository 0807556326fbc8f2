"""Waiters without a subscriber are passed over, and no client learns of an admission while its lease is cut."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

pytest.importorskip("redis")

import holdfast
from holdfast._transport.redis.protocol import CHANNELS, LockSignal
from holdfast.core.eviction import remove_claim
from holdfast.core.locks import detaching
from holdfast.engines.redis.absence import Absence
from holdfast.lab.servers import eventually
from holdfast.model import Claim, State, Turnstile
from tests.support.observer import Observer
from tests.support.peer import Peer
from tests.support.redis_scripts import HOUR_S, ScriptClient, ScriptServer

GRACE_S = Absence.GRACE_MS / 1000
LOCK = Turnstile("lock", "x", 1)
ELECTION = Turnstile("election", "x", 1, announces=True)

both_layouts = pytest.mark.parametrize("turnstile", [LOCK, ELECTION], ids=["lock", "election"])


def claim_of(inbox: str, number: int = 1) -> Claim:
    return Claim(f"{inbox}{Absence.ID_MARK}.{number}", 1, HOUR_S, inbox)


def released_to(turnstile: Turnstile, *waiters: Claim, **constants: float) -> ScriptClient:
    """Queue the waiters behind a holder, which then leaves. The inbox "absent-one" has no subscriber."""
    client = ScriptClient(ScriptServer(**constants))
    client.server.count_as_absent(f"{CHANNELS}absent-one", Absence.CHANNEL)
    for claim in (Claim("holder", turnstile.capacity, HOUR_S), *waiters):
        client.enter(turnstile, claim)
    assert client.leave(turnstile, "holder")
    return client


def signals_to(client: ScriptClient, inbox: str) -> list[str]:
    return [text[0] for channel, text in client.server.messages() if channel == CHANNELS + inbox]


@both_layouts
@pytest.mark.parametrize("count", [1, 50])
def test_absent_waiters_in_a_row_share_one_grace(turnstile: Turnstile, count: int) -> None:
    live = claim_of("live")
    client = released_to(turnstile, *(claim_of("absent-one", number) for number in range(count)), live)
    assert LockSignal.CHECK in signals_to(client, "live")
    status = client.renew((turnstile, live))[live.id]
    assert (status.state, status.check_in_s) == (State.WAITING, GRACE_S)
    client.server.now_s += GRACE_S
    assert client.renew((turnstile, live))[live.id].state is State.ADMITTED


@both_layouts
def test_absent_waiters_between_live_ones_share_one_grace(turnstile: Turnstile) -> None:
    waiters = [claim_of(inbox, number) for number in range(12) for inbox in ("absent-one", "live")]
    client = released_to(turnstile, *waiters)
    client.server.now_s += GRACE_S
    for live in waiters[1::2]:
        assert client.renew((turnstile, live))[live.id].state is State.ADMITTED
        client.leave(turnstile, live.id)


@both_layouts
def test_an_absent_waiter_wakes_only_the_live_one_directly_behind_it(turnstile: Turnstile) -> None:
    client = released_to(turnstile, claim_of("absent-one"), claim_of("next"), claim_of("last"))
    checked = {channel for channel, text in client.server.messages() if text.startswith(LockSignal.CHECK)}
    assert checked == {f"{CHANNELS}next"}


@both_layouts
def test_only_a_renewal_tells_an_absent_waiter_of_its_admission_and_it_restores_the_lease(turnstile: Turnstile) -> None:
    first, second = claim_of("absent-one", 1), claim_of("absent-one", 2)
    client = released_to(turnstile, first, second)
    client.server.count_as_absent()
    for claim in (first, second):
        assert set(signals_to(client, "absent-one")) <= {LockSignal.ABSENT}
        status = client.enter(turnstile, claim)
        assert (status.state, status.check_in_s) == (State.WAITING, 0)
        assert client.renew((turnstile, claim))[claim.id].state is State.ADMITTED
        assert client.claims(turnstile)[claim.id].remaining_s == HOUR_S
        client.leave(turnstile, claim.id)


@both_layouts
@pytest.mark.parametrize(
    ("ahead", "holder_s", "check_in_s"), [("absent-one", 5, 5), ("absent-one", 0.125, 0.25), ("other", 5, HOUR_S)]
)
def test_only_a_waiter_behind_an_absent_one_watches_the_holder(
    turnstile: Turnstile, ahead: str, holder_s: float, check_in_s: float
) -> None:
    live = claim_of("live")
    client = released_to(turnstile, Claim("dying", 1, holder_s), claim_of("first"), claim_of(ahead), live)
    assert client.renew((turnstile, live))[live.id].check_in_s == check_in_s


def test_an_absent_waiter_that_its_own_renewal_admits_has_its_whole_lease() -> None:
    turnstile = Turnstile("semaphore", "x", 2)
    claim = claim_of("absent-one")
    client = released_to(turnstile, claim_of("live"), claim, BATCH=1)
    assert client.renew((turnstile, claim))[claim.id].state is State.ADMITTED
    assert client.claims(turnstile)[claim.id].remaining_s == HOUR_S


@both_layouts
@pytest.mark.parametrize("claim", [claim_of("live"), claim_of(""), Claim("unmarked.1", 1, HOUR_S, "absent-one")])
def test_other_waiters_keep_their_whole_leases(turnstile: Turnstile, claim: Claim) -> None:
    assert released_to(turnstile, claim).claims(turnstile)[claim.id].remaining_s == HOUR_S


def test_the_ticket_of_a_lease_that_is_passed_on_again_is_not_cut(server, monkeypatch: pytest.MonkeyPatch) -> None:
    remaining_s: list[float] = []

    async def remove_and_look(session, turnstile: Turnstile, claim_id: str) -> None:
        await remove_claim(session, turnstile, claim_id)
        remaining_s.extend(claim.remaining_s for claim in (await session.call(session.engine.look(turnstile))).claims)

    with holdfast.connect(server.url) as client:
        text = client.attach(client.lock("x", ttl_s=HOUR_S).acquire().detach()).detach()
        monkeypatch.setattr(detaching, "remove_claim", remove_and_look)
        client.attach(text).release()
    assert remaining_s[0] > HOUR_S


def test_a_client_that_was_miscounted_marks_no_further_ids(server) -> None:
    with holdfast.connect(server.url) as client, holdfast.connect(server.url) as other, ThreadPoolExecutor() as threads:

        def is_marked() -> bool:
            with client.lock("y"):
                return Absence.ID_MARK in server.claims("y")[0].id

        with other.lock("x"):
            waiter = threads.submit(client.lock("x").acquire)
            eventually(server.client.pubsub_channels)
            assert is_marked()
            (channel,) = server.client.pubsub_channels()
            server.client.publish(channel, LockSignal.ABSENT + server.claims("x")[1].id)
            eventually(lambda: not is_marked())
        waiter.result(60).release()


@pytest.mark.parametrize("deployment", ["redis_url", "sentinel_url"])
def test_a_killed_waiter_does_not_keep_the_lock_for_its_lease(request: pytest.FixtureRequest, deployment: str) -> None:
    url = request.getfixturevalue(deployment)
    with holdfast.connect(url) as client, contextlib.closing(Observer(url)) as observer:
        with client.lock("x"):
            with contextlib.closing(Peer("sync", url)) as peer:
                peer.order("acquire", "x", HOUR_S)
                eventually(lambda: observer.waiters("x"))
            # The server has seen the end of the waiter's connection once it has answered later requests.
            assert observer.holders("x")
            assert observer.waiters("x")
        client.lock("x").acquire(timeout_s=60).release()
