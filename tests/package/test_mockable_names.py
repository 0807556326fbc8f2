"""`unittest.mock` can stand in for every public class, function and method, and can patch every public object."""

import contextlib
import inspect
import pkgutil
import re
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import holdfast
from holdfast import aio, placement, testing
from tests.support.apis import Api, go, held
from tools import public_names
from tools.reference import catalog

BLOCK_METHODS = ("__enter__", "__exit__", "__aenter__", "__aexit__")


def public_paths() -> list[str]:
    """Return the names that the packages export, and those in the reference."""
    paths = set(public_names.paths())
    for package in (holdfast, aio, placement, testing):
        paths |= {f"{package.__name__}.{name}" for name in package.__all__}
    return sorted(paths)


PUBLIC = {path: pkgutil.resolve_name(path) for path in public_paths()}
CLASSES = {path: found for path, found in PUBLIC.items() if isinstance(found, type)}
FUNCTIONS = {path: found for path, found in PUBLIC.items() if inspect.isfunction(found)}


def methods_of(kind: type) -> dict[str, Callable[..., Any]]:
    """Return the public methods that holdfast gives to the instances of a class, as they are declared."""
    methods = {}
    for name in dir(kind):
        found = inspect.getattr_static(kind, name, None)
        is_public = name in BLOCK_METHODS or not name.startswith("_")
        is_method = callable(found) and not isinstance(found, type | staticmethod)
        if is_public and is_method and getattr(found, "__module__", "").startswith("holdfast"):
            methods[name] = inspect.unwrap(found)
    return methods


def is_awaited(function: Callable[..., Any]) -> bool:
    returned = str(function.__annotations__.get("return"))
    return inspect.iscoroutinefunction(function) or bool(re.match(r"(Awaitable|Coroutine)\b", returned))


def call(stand_in: Any, declared: Callable[..., Any], *, is_bound: bool = True) -> Any:
    """Call a mock as a user calls the ``declared`` function, with the required arguments. Return what the user gets."""
    parameters = list(inspect.signature(declared).parameters.values())[is_bound:]
    required = [one for one in parameters if one.default is one.empty]
    by_place = [None for one in required if one.kind in (one.POSITIONAL_ONLY, one.POSITIONAL_OR_KEYWORD)]
    by_name = {one.name: None for one in required if one.kind is one.KEYWORD_ONLY}
    result = stand_in(*by_place, **by_name)
    assert inspect.iscoroutine(result) == is_awaited(declared), declared.__qualname__
    if not is_awaited(declared):
        return result
    with pytest.raises(StopIteration) as ended:
        result.send(None)
    return ended.value.value


def check_stand_in(stand_in: Any, kind: type) -> None:
    """Check that each method of ``kind`` can be called on its mock, and that the mock serves for a block."""
    for name, declared in methods_of(kind).items():
        if name not in BLOCK_METHODS:
            getattr(stand_in, name).return_value = mock.sentinel.result
            assert call(getattr(stand_in, name), declared) is mock.sentinel.result
    has_blocks = isinstance(stand_in, mock.MagicMock | mock.NonCallableMagicMock | mock.AsyncMock)
    if has_blocks and hasattr(kind, "__enter__"):
        with stand_in:
            pass
    if has_blocks and hasattr(kind, "__aenter__"):
        with pytest.raises(StopIteration):
            enter(stand_in).send(None)


async def enter(manager: Any) -> None:
    async with manager:
        pass


WITH_METHODS = [path for path, kind in CLASSES.items() if methods_of(kind)]

STAND_INS: dict[str, Callable[[Any], Any]] = {
    "create_autospec": lambda kind: mock.create_autospec(kind, instance=True),
    "spec_set": lambda kind: mock.create_autospec(kind, spec_set=True).return_value,
    "Mock": lambda kind: mock.Mock(spec=kind),
    "MagicMock": lambda kind: mock.MagicMock(spec=kind),
    "AsyncMock": lambda kind: mock.AsyncMock(spec=kind),
}


def test_the_search_finds_both_apis_the_store_and_the_router() -> None:
    for package in ("holdfast", "holdfast.aio"):
        assert {f"{package}.{name}" for name in ("Lock", "Lease", "ShardedStore", "Router")} <= set(WITH_METHODS)
        assert f"{package}.connect" in FUNCTIONS
    assert {"acquire", "release", "holders", "__aenter__", "__aexit__"} <= methods_of(aio.Lock).keys()


@pytest.mark.parametrize("path", WITH_METHODS)
def test_a_mock_stands_in_for_a_class(path: str) -> None:
    for make in STAND_INS.values():
        check_stand_in(make(CLASSES[path]), CLASSES[path])


@pytest.mark.parametrize("path", [*CLASSES, *FUNCTIONS])
def test_a_name_is_patched_and_restored(path: str) -> None:
    for autospec in (None, True):
        with mock.patch(path, autospec=autospec) as patched:
            assert pkgutil.resolve_name(path) is patched
            # Starlette's `client` is marked as async for FastAPI, so its mock is an `AsyncMock`.
            if path in FUNCTIONS and path != "holdfast.integrations.starlette.client":
                assert call(patched, inspect.unwrap(FUNCTIONS[path]), is_bound=False) is patched.return_value
        assert pkgutil.resolve_name(path) is PUBLIC[path]


@pytest.mark.parametrize("path", WITH_METHODS)
def test_a_method_is_patched_on_its_class_and_restored(path: str) -> None:
    kind = CLASSES[path]
    before = dict(vars(kind))
    for name, declared in methods_of(kind).items():
        with mock.patch.object(kind, name) as patched:
            assert call(getattr(kind, name), declared) is patched.return_value
        with mock.patch.object(kind, name, autospec=True) as patched:
            bound = getattr(kind, name).__get__(mock.sentinel.instance)
            assert call(bound, declared) is patched.return_value
            assert patched.call_args.args[0] is mock.sentinel.instance
    assert dict(vars(kind)) == before


def test_an_autospec_refuses_the_arguments_that_the_method_refuses() -> None:
    lock = aio.connect("memory://").lock("report")
    for stand_in in (mock.create_autospec(aio.Lock, instance=True), mock.create_autospec(lock)):
        with pytest.raises(TypeError):
            stand_in.release("an argument")


@contextlib.asynccontextmanager
async def objects_of(api: Api, hf: Any, node: str) -> AsyncIterator[list[Any]]:
    """Give an object of each class of an API that has methods."""
    ring = holdfast.HashRing(["a", "b"])
    partitions = hf.partitions("partitions", 1)
    async with contextlib.AsyncExitStack() as stack:

        async def entered(manager: Any) -> Any:
            return await stack.enter_async_context(held(await go(manager)))

        lease = await entered(hf.lock("lease"))
        share = await entered(partitions.join())
        await go(hf.clock.advance(30))
        yield [
            hf,
            hf.clock,
            hf.engine,
            await entered(api.connect("memory://")),
            hf.lock("lock"),
            hf.rwlock("rwlock"),
            hf.locks(["a", "b"]),
            await entered(hf.locks(["c", "d"])),
            lease,
            await entered(hf.lock("sticky", sticky=True)),
            api.module.Both(hf.lock("old"), hf.lock("new")),
            hf.cell("cell"),
            await go(hf.cell("cell").open(lease)),
            hf.election("election"),
            await entered(hf.election("election").campaign()),
            hf.group("group"),
            await entered(hf.group("group").join()),
            await entered(hf.group("group").health()),
            await entered(hf.group("group").ring()),
            partitions,
            share,
            share.owned[0],
            hf.batched("batched"),
            hf.rate_limit("rate", 1),
            hf.once("once"),
            hf.once_per("period", 60),
            hf.barrier("barrier", 2),
            hf.latch("latch", 2),
            await entered(hf.worker_id("worker", 4)),
            await entered((holdfast if api.name == "sync" else aio).ShardedStore.cache([node])),
            (holdfast if api.name == "sync" else aio).Router(ring),
        ]


def other_objects(node: str) -> list[Any]:
    """Return an object of each class with methods that belongs to no API."""
    names = ["a", "b"]
    ring = holdfast.HashRing(names)
    algorithms = [kind for kind in set(CLASSES.values()) if issubclass(kind, holdfast.Placement)]
    return [
        *(kind(names) for kind in algorithms if kind is not holdfast.Placement),
        holdfast.BoundedLoads(ring),
        holdfast.ConsistentHash(names),
        holdfast.StoreAdmin(None, "store", map=holdfast.StoreMap.static([node], replicas=1, write=1, read=1)),
        holdfast.DistributedLock("lock", "memory://"),
    ]


def check_object(found: Any) -> None:
    """Check that an object serves as a spec, and that its methods can be patched on it and on its class."""
    kind = type(found)
    assert not attributes_without_spec(found)
    for make in (mock.create_autospec, STAND_INS["MagicMock"]):
        check_stand_in(make(found), kind)
    for name, declared in methods_of(kind).items():
        # Python looks the methods of a block up on the class.
        for target in (kind,) if name in BLOCK_METHODS else (kind, found):
            for autospec in (None, True):
                with mock.patch.object(target, name, autospec=autospec) as patched:
                    assert call(getattr(found, name), declared) is patched.return_value, (target, name)


def attributes_without_spec(found: Any) -> list[str]:
    """Return the documented attributes of an object that a mock of its class would lack."""
    documented = catalog.ONLY.get(type(found).__name__, dir(found))
    return [name for name in documented if not name.startswith("_") and not hasattr(type(found), name)]


@pytest.mark.parametrize("api_name", ["sync", "aio"])
def test_the_objects_of_an_api_are_specs_and_can_be_patched(api_name: str, tmp_path: Path) -> None:
    api = Api(api_name)
    objects: list[Any] = []

    async def scenario(hf: Any) -> None:
        async with objects_of(api, hf, f"sqlite:///{tmp_path / 'node.db'}") as made:
            objects.extend(made)
            for found in objects:
                check_object(found)

    api.run(scenario)
    # A test may also take its spec outside an event loop, or from an object that is closed.
    for found in objects:
        mock.Mock(spec=found)
    classes = {kind for kind in CLASSES.values() if kind.__module__.startswith(f"holdfast.{api_name}.")}
    assert not [kind for kind in classes if not any(isinstance(found, kind) for found in objects)]


def test_the_other_objects_are_specs_and_can_be_patched(tmp_path: Path) -> None:
    for found in other_objects(f"sqlite:///{tmp_path / 'node.db'}"):
        check_object(found)
