"""Locks as decorators of methods, of partial objects, and of functions under other decorators."""

import asyncio
import functools
import inspect
from collections.abc import Callable
from typing import Any

import pytest
from django.utils.decorators import method_decorator

from holdfast import Misuse
from tests.support.apis import Api, go


def passes_on(function: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a function as most libraries do: the wrapper accepts all arguments, and its result is not async."""

    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    return wrapper


def adds_a_session(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function("session", *args, **kwargs)

    return wrapper


def test_the_name_contains_arguments_and_attributes_however_a_function_is_wrapped(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        def function(body: Callable[..., Any]) -> Any:
            """Return ``body`` as a plain or an async function without a signature of its own."""
            if api.name == "sync":
                return body

            @functools.wraps(body)
            async def call(*args: Any, **kwargs: Any) -> Any:
                return body(*args, **kwargs)

            return call

        def taken(*_: Any, **__: Any) -> str:
            return " ".join(hf.engine.queues)

        def charge(number: int, *, currency: str = "EUR", **more: Any) -> str:
            return taken()

        class Invoice:
            id = 42

            @hf.lock("{self.id}:{how}")
            @function
            def pay(self, how: str = "card") -> str:
                return taken()

            @classmethod
            @hf.lock("{cls.__name__}:{day}")
            @function
            def close(cls, day: int) -> str:
                return taken()

            @hf.lock("{cls.id}:{day}")
            @classmethod
            @function
            def reopen(cls, day: int) -> str:
                return taken()

            @hf.lock("{day}")
            @staticmethod
            @function
            def count(day: int) -> str:
                return taken()

            @hf.lock("{self.id}:{number}")
            @passes_on
            @function
            def send(self, number: int) -> str:
                return taken()

            @function
            def cancel(self, number: int) -> str:
                return taken()

        named = hf.lock("{number}:{currency}:{country}")
        invoice = Invoice()
        calls = {
            "42:card": invoice.pay(),
            "42:cash": invoice.pay(how="cash"),
            "Invoice:3": Invoice.close(3),
            "42:4": invoice.reopen(4),
            "42:5": Invoice.reopen(day=5),
            "6": Invoice.count(6),
            "42:7": invoice.send(7),
            "8:EUR:de": named(function(charge))(8, country="de"),
            "9:CHF:ch": named(functools.partial(function(charge), 9, currency="CHF"))(country="ch"),
            "42:10": hf.lock("{self.id}:{number}")(invoice.cancel)(10),
            "11": hf.lock("{number}")(adds_a_session(function(lambda session, number: taken())))(number=11),
        }
        for name, call in calls.items():
            assert await go(call) == f"lock:{name}"
        assert not hf.engine.queues
        if api.name == "aio":
            assert inspect.iscoroutinefunction(Invoice.pay)
            assert await asyncio.create_task(invoice.pay()) == "lock:42:card"

    api.run(scenario)


def test_a_call_without_the_argument_that_the_name_needs_is_refused(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        ran: list[Any] = []

        def body(request: object, **options: object) -> None:
            ran.append(options)

        function = hf.lock("invoice:{pk}")(api.function(body))
        says = r"was called without an argument for the placeholder \{pk\} in the lock name 'invoice:\{pk\}'"
        with pytest.raises(Misuse, match=says):
            await go(function("request"))
        with pytest.raises(TypeError, match="request"):
            await go(function(pk=1))
        await go(function("request", pk=1))
        assert ran == [{"pk": 1}]

    api.run(scenario)


@pytest.mark.parametrize("name", ["{invoice.number}", "{invoice[number]}", "{invoice:d}"])
def test_a_name_that_does_not_fit_the_argument_is_refused(api: Api, name: str) -> None:
    async def scenario(hf: Any) -> None:
        with pytest.raises(Misuse, match="cannot be filled from the arguments of"):
            await go(hf.lock(name)(api.function(lambda invoice: None))({}))

    api.run(scenario)


def test_a_name_with_a_memory_address_is_refused(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        calls = []
        function = hf.lock("invoice:{invoice}")(api.function(lambda invoice: calls.append(str(invoice))))
        await go(function(42))
        await go(function("the byte at 0x1f"))
        with pytest.raises(Misuse, match=r"memory address.*\{order\.id\}"):
            await go(function(object()))
        assert calls == ["42", "the byte at 0x1f"]

        name = f"invoice:{object()}"
        with_more_arguments = (lambda name: hf.locks(["a", name]), lambda name: hf.semaphore(name, 2))
        for make in (hf.lock, hf.rwlock, hf.election, *with_more_arguments):
            with pytest.raises(Misuse, match="memory address"):
                make(name)

    api.run(scenario)


def test_a_view_of_django_is_decorated_as_a_method(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        def get(self: Any, request: object, pk: int) -> str:
            return " ".join(hf.engine.queues)

        view = type("View", (), {"id": 3, "get": method_decorator(hf.lock("{self.id}:{pk}"))(api.function(get))})()
        assert await go(view.get("request", pk=7)) == "lock:3:7"
        assert await go(view.get("request", 8)) == "lock:3:8"

    api.run(scenario)


def test_what_no_lock_can_guard_is_refused(api: Api) -> None:
    lock = api.connect("memory://").lock("x")
    with pytest.raises(Misuse):
        lock("report")
    with pytest.raises(Misuse):
        lock(property(lambda self: 1))


def test_a_blocking_lock_refuses_a_coroutine_that_would_run_without_it() -> None:
    hf = Api("sync").connect("memory://")

    async def report() -> int:
        return 1

    decorated = hf.lock("x")(passes_on(report))
    with pytest.raises(Misuse, match=r"returned <coroutine .* use an asyncio lock from holdfast\.aio"):
        decorated()
    runs_it = functools.wraps(report)(lambda: asyncio.run(report()))
    assert hf.lock("x")(runs_it)() == 1
