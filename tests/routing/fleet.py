"""Nodes that do what a test says, behind a router of either API, on a clock that the test turns."""

from collections.abc import Callable
from typing import Any

from holdfast import HashRing, aio, hooks
from holdfast._runtime.threads import drive

FIVE = ("a", "b", "c", "d", "e")


class Fleet:
    """Nodes that answer with their names, unless they have one of the ``errors`` or ``results``."""

    now = 0.0

    def __init__(self, kind: Any) -> None:
        self.kind = kind
        self.options: dict[str, Any] = {}

    def open(self, nodes: Any = FIVE, kind: Any = HashRing, **options: Any) -> None:
        self.ring, self.events = kind(nodes), list[hooks.RouteEvent]()
        self.errors: dict[str, BaseException] = {}
        self.results: dict[str, object] = {}
        self.sent: list[str] = []
        defaults = {"repeatable": True, "hooks": [self.events.append]}
        self.router = self.kind(self.ring, **{**defaults, **self.options, **options})

    def key_of(self, node: str) -> int:
        return next(key for key in range(1000) if self.ring.get_node(key) == node)

    def refuse(self, *nodes: str) -> None:
        self.errors = {node: ConnectionRefusedError("refused") for node in nodes}

    def hang(self, *nodes: str) -> None:
        self.errors = {node: TimeoutError("timed out") for node in nodes}

    def call(self, key: Any, meanwhile: Callable[[str], object] = str, **options: Any) -> Any:
        """Make a call. ``meanwhile`` runs while a node has it, as other threads or tasks would."""

        def send(node: str) -> object:
            self.sent.append(node)
            error = self.errors.get(node)
            meanwhile(node)
            if error is not None:
                raise error
            return self.results.get(node, node)

        async def send_async(node: str) -> object:
            return send(node)

        if self.kind is aio.Router:
            return drive(self.router.call(key, send_async, **options))
        return self.router.call(key, send, **options)

    def answer(self, key: Any, meanwhile: Callable[[str], object] = str, **options: Any) -> Any:
        """Do as `call` does, but return None for an `OSError`."""
        try:
            return self.call(key, meanwhile, **options)
        except OSError:
            return None

    def put_down(self, *nodes: str) -> None:
        """Have nodes refuse calls until the router avoids them."""
        self.refuse(*nodes)
        for key in range(300):
            self.answer(key)
        assert list(self.router.avoided()) == sorted(nodes)
        self.sent.clear()

    def kinds(self) -> list[str]:
        return [event.kind for event in self.events]
