"""The URL option ``tokens_above``, which carries fencing tokens over to another engine, or past a restore."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Any, override

from ..contract import Engine, Request, glance_at
from ..model import (
    CellReply,
    CellSnapshot,
    Change,
    Claim,
    ClaimStatus,
    ClaimView,
    Fence,
    Snapshot,
    Turnstile,
    with_token,
)


class RaisedTokens:
    """An engine whose tokens are all higher by ``above``. What it stores stays the same.

    All other attributes are those of the wrapped engine, so the optional parts of the contract are too.
    """

    engine: Engine
    _above: int

    def __init__(self, engine: Engine, above: int) -> None:
        vars(self).update(engine=engine, _above=above)  # an assignment would go to the wrapped engine

    @override
    def __setattr__(self, name: str, value: object) -> None:
        setattr(self.engine, name, value)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.engine, name)

    def _token(self, token: int) -> int:
        return token and token + self._above  # 0 stands for no token

    def _raised[Reply: (ClaimStatus, ClaimView, CellReply)](self, reply: Reply) -> Reply:
        return reply._replace(token=self._token(reply.token))

    def _all_raised(self, snapshot: Snapshot) -> Snapshot:
        return replace(snapshot, claims=tuple(map(self._raised, snapshot.claims)))

    def _lowered(self, fence: Fence) -> Fence:
        return fence._replace(token=fence.token - self._above)

    def enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> Request[ClaimStatus]:
        return _then(self.engine.enter(turnstile, claim, nowait), self._raised)

    def renew(self, items: Sequence[tuple[Turnstile, Claim]]) -> Iterable[Request[dict[str, ClaimStatus]]]:
        for request in self.engine.renew(items):
            yield _then(request, lambda statuses: {id: self._raised(status) for id, status in statuses.items()})

    def look(self, turnstile: Turnstile) -> Request[Snapshot]:
        return _then(self.engine.look(turnstile), self._all_raised)

    def glance(self, turnstile: Turnstile, known: Sequence[ClaimView]) -> Request[Snapshot]:
        lowered = [claim._replace(token=claim.token - self._above) for claim in known]
        return _then(glance_at(self.engine, turnstile, lowered), self._all_raised)

    def open(self, cell: str, fence: Fence) -> Request[CellReply]:
        return _then(self.engine.open(cell, self._lowered(fence)), self._raised)

    def put(
        self, cell: str, fence: Fence, version: int, op_id: str, value: bytes | None, changes: Sequence[Change]
    ) -> Request[CellReply]:
        return _then(self.engine.put(cell, self._lowered(fence), version, op_id, value, changes), self._raised)

    def read(self, cell: str, keys: Sequence[str] | None, with_value: bool = True) -> Request[CellSnapshot]:
        def raised(snapshot: CellSnapshot) -> CellSnapshot:
            return with_token(snapshot, self._token(snapshot.token))

        return _then(self.engine.read(cell, keys, with_value), raised)


def _then[T](request: Request[T], change: Callable[[T], T]) -> Request[T]:
    """Return a copy of ``request`` that applies ``change`` to the parsed reply."""

    def parse(reply: Any) -> T:
        return change(request.parse(reply))

    return replace(request, parse=parse)
