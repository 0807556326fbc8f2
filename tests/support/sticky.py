"""Helpers for the tests of sticky locks."""

from typing import Any

from holdfast.engines.memory import MemoryLink
from tests.support.apis import held


async def take(lock: Any) -> None:
    async with held(lock):
        pass


def holders(hf: Any, name: str = "x") -> int:
    """Return how many claims the engine has for this name."""
    queues = [queue for queue in hf.engine.queues.values() if queue.turnstile.name == name]
    return sum(len(queue.claims) for queue in queues)


def take_from_engine(hf: Any, claim_state: Any) -> None:
    """Remove a claim without telling its client."""
    MemoryLink(hf.engine).call(hf.engine.leave(claim_state.turnstile, claim_state.claim.id, True), 1.0)
