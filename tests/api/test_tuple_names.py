"""Locks and rate limits take the tuples that `once` takes, and never treat them as templates."""

import pickle
from uuid import UUID

import pytest

import holdfast
from holdfast import Misuse
from tests.support.apis import go, held

LOCKS = {
    "lock": lambda hf, name: hf.lock(name),
    "rwlock": lambda hf, name: hf.rwlock(name).write(),
    "semaphore": lambda hf, name: hf.semaphore(name, 1),
}
MAKERS = {
    **LOCKS,
    "batched": lambda hf, name: hf.batched(name),
    "rate_limit": lambda hf, name: hf.rate_limit(name, 1),
    "locks": lambda hf, name: hf.locks([name]),
}
TEXTS = {
    ("order", 7, UUID(int=1)): "order:7:00000000-0000-0000-0000-000000000001",
    ("a:b", "c\\", "<x at 0x1f>", "\ud800", "{"): r"a\:b:c\\:<x at 0x1f\>:\ud800:{",
}


@pytest.mark.parametrize("kind", LOCKS)
def test_a_tuple_is_the_lock_of_its_joined_text(api, kind):
    async def scenario(hf):
        for parts, text in TEXTS.items():
            async with held(LOCKS[kind](hf, parts)) as lease:
                assert lease.name == text
                assert await go(LOCKS[kind](hf.other(), text).try_acquire()) is None

    api.run(scenario)


def test_a_tuple_is_the_lock_that_once_holds_for_it(hf):
    for parts in TEXTS:
        assert hf.once(parts).call(lambda: holdfast.current_run().lease.name) == hf.lock(parts).name


def test_the_parts_of_a_rate_limit_do_not_run_together(api):
    async def scenario(hf):
        names = [("a:b", "c"), ("a", "b:c"), ("a", "b", "c"), "a:b:c", ("a:b", "c")]
        assert [await go(hf.rate_limit(name, 1).take()) for name in names] == [True, True, True, False, False]

    api.run(scenario)


@pytest.mark.parametrize("text", ["{number}", "{", "}", "{{", "{items}"])
def test_a_decorator_takes_a_tuple_literally(api, text):
    async def scenario(hf):
        name = ("literal", text)
        holders = hf.lock(name)(
            api.function(lambda number: [s.turnstile.name for s in hf.session.claim_states.values()])
        )
        assert await go(holders(7)) == [f"literal:{text}"]
        batch = hf.batched(name)(api.function(lambda lease, items, number: [lease.name]))
        assert await go(batch("item", 7)) == f"literal:{text}"

    api.run(scenario)


@pytest.mark.parametrize("engine", ["sqlite", "redis"])
def test_a_tuple_that_spells_a_template_is_not_taken_for_a_forgotten_f(request, engine):
    name = ("spelled", "{number}")
    with holdfast.connect(request.getfixturevalue(f"{engine}_url")) as hf:
        hf.lock("spelled:{number}")(lambda number: None)
        with pytest.raises(Misuse, match="unfilled placeholder"):
            hf.lock("spelled:{number}").acquire()
        for lock in (*(make(hf, name) for make in LOCKS.values()), hf.locks([name])):
            with pickle.loads(pickle.dumps(lock)):
                pass
        assert hf.batched(name).call(lambda lease, items: [lease.name], 1) == "spelled:{number}"


def test_a_tuple_given_to_locks_is_the_collection(api):
    async def scenario(hf):
        async with held(hf.locks(("a", "b"))) as leases:
            assert list(leases) == ["a", "b"]
        async with held(hf.locks((("b", 1), "b:1", "a"))) as leases:
            assert list(leases) == ["a", "b:1"]
            assert leases["b", 1] is leases["b:1"]

    api.run(scenario)


def test_a_test_can_take_a_lease_away_by_its_tuple(hf):
    lease = hf.lock(("a:b", 1)).acquire()
    hf.lose(("a:b", 1))
    assert lease.state == "LOST"


@pytest.mark.parametrize("kind", MAKERS)
@pytest.mark.parametrize(
    ("name", "message"),
    [
        ((), "a name that is a tuple needs at least one part"),
        (("a", ""), "part 2 of the name is empty"),
        (("a", None), "part 2 of the name is None"),
        ((True,), "part 1 of the name is True"),
        (("a", ("b",)), "part 2 of the name is"),
        (("a", "b" * 600), "512 bytes"),
        (["a", "b"], "must be text, not list"),
    ],
)
def test_a_bad_tuple_is_refused_at_once(hf, kind, name, message):
    with pytest.raises(Misuse, match=message):
        MAKERS[kind](hf, name)
