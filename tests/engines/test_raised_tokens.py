"""The URL option ``tokens_above`` raises every token that a user sees, on every engine."""

import asyncio

import pytest

import holdfast
from holdfast import Misuse, StaleToken, aio
from holdfast.engines import engine_for
from holdfast.model import Turnstile
from holdfast.sync.eviction import evict, find_claims
from tests.support.engines import SHARED

ABOVE = 4 * 10**15


@pytest.mark.live
@pytest.mark.quick_on("etcd")
@pytest.mark.parametrize("engine", SHARED)
def test_tokens_begin_above_the_number_and_cells_go_on(engine, request):
    url = request.getfixturevalue(f"{engine}_url")
    namespace = f"raised-{engine}"
    with holdfast.connect(url, namespace=namespace) as hf, hf.lock("x") as before:
        hf.cell("c").open(before).put(b"1")
    raised = f"{url}{'&' if '?' in url else '?'}tokens_above={ABOVE}"
    with holdfast.connect(raised, namespace=namespace) as hf:
        with hf.lock("x") as lease:
            assert lease.token > ABOVE + before.token
            lease.extend(60)  # whose renewal has to confirm the same token
            assert [holder.token for holder in hf.lock("x").holders()] == [lease.token]
            hf.cell("c").open(lease).put(b"2")
            assert (hf.cell("c").read().token, hf.cell("none").read().token) == (lease.token, 0)
        late = hf.cell("c").open(hf.lock("x").acquire())
        list(evict(hf, find_claims(hf, "lock", "x", include_waiting=False)))
        with holdfast.connect(raised, namespace=namespace) as other, other.lock("x") as next_lease:
            assert other.cell("c").open(next_lease).value == b"2"
            with pytest.raises((StaleToken, holdfast.LeaseLost)):
                late.put(b"3")


@pytest.mark.live
@pytest.mark.quick_on("zookeeper")
@pytest.mark.parametrize("engine", SHARED)
def test_single_and_batched_requests_have_raised_tokens_on_both_apis(engine, request):
    url = request.getfixturevalue(f"{engine}_url")
    url += f"{'&' if '?' in url else '?'}tokens_above={ABOVE}"
    raised = engine_for(url, f"batched-{engine}")
    look = raised.look(Turnstile("lock", "x", 1))

    async def main():
        async with aio.connect(url, namespace=f"batched-{engine}") as hf, hf.lock("x") as lease:
            assert lease.token > ABOVE
            blocking, link = raised.blocking_link(), raised.async_link()
            try:
                seen = [blocking.call(look, 30), *blocking.call_many([look, look], 30)]
                seen += [await link.call(look, 30), *await link.call_many([look, look], 30)]
            finally:
                blocking.close()
                await link.close()
            assert [snapshot.claims[0].token for snapshot in seen] == [lease.token] * 6

    asyncio.run(main())


def test_other_options_stay():
    with pytest.raises(Misuse, match="unknown_option"):
        holdfast.connect("redis://127.0.0.1:1?tokens_above=5&unknown_option=1")


@pytest.mark.parametrize("value", ["", "-1", "1.5", "1e15", "9" * 19, str(2**53 - 1), "5&tokens_above=6"])
def test_a_wrong_number_is_refused_by_name(value):
    with pytest.raises(Misuse, match="tokens_above"):
        holdfast.connect(f"memory://?tokens_above={value}")
