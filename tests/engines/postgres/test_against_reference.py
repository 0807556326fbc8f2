"""The SQL functions reply, store and signal as the reference does, whichever path a call takes.

The clock moves only when a test moves it, so calls arrive exactly when leases and tombstones end. All names use the
same few ids and often the same tokens, so a statement that forgets its name reaches another's rows.
"""

import random
from typing import Any

import pytest

from holdfast.contract import TOMBSTONE_S
from holdfast.engines.memory import MemoryEngine
from holdfast.model import Change, Claim, Fence
from tests.support.postgres_functions import TICK_S, Database, Step
from tests.support.postgres_turnstiles import INBOXES, Checked

pytestmark = pytest.mark.live

MIXES = ("uncontended", "queues", "wakeups", "semaphores", "tied", "everything")


class RandomSteps:
    """Draws steps on turnstiles. A mix keeps most of them on the paths that it is named after."""

    def __init__(self, mix: str, seed: int) -> None:
        self.mix, self.random = mix, random.Random(f"{mix} {seed}")

    def chance(self, usual: float, **in_mixes: float) -> bool:
        return self.random.random() < in_mixes.get(self.mix, usual)

    def claim(self, id: str, weight: int = 1) -> Claim:
        pick = self.random.choice
        inbox = "" if self.chance(0.1, wakeups=0) else pick(INBOXES[:2])
        payload = pick([b"", b"p", b"q"]) + bytes(2000 * self.chance(0.05, everything=0.3))
        return Claim(id, weight, TICK_S * pick([2, 3, 5, 10, 20, 40]), inbox, pick(["ann", "bob"]), payload)

    def step(self, name: Checked, *, wakeups: bool = True) -> Step:
        pick, ids = self.random.choice, list(name.claims)
        id = pick(ids) if ids and self.chance(0.8) else pick("abcdefgh")
        if self.chance(0.8 if len(ids) < 3 else 0.35, uncontended=0.1 if ids else 0.8, wakeups=0.8 - 0.1 * len(ids)):
            return self.enter(name, wakeups)
        if self.chance(0.1):
            return name.look()
        if self.chance(0.4, wakeups=0.15):
            return name.renew(self.claim(id))
        id = ids[0] if ids and self.chance(0.3, wakeups=0.7) else id
        leave = name.pass_on if wakeups and id in name.wakeup_locks else name.leave
        return leave(id, tombstone=self.chance(0.05, everything=0.3))

    def enter(self, name: Checked, wakeups: bool) -> Step:
        pick, is_semaphore = self.random.choice, name.turnstile.resizable
        new = [id for id in "abcdefgh" if id not in name.claims]
        id = pick(new if new and self.chance(0.85) else "abcdefgh")
        claim = self.claim(id, pick([0, 1, 1, 1, 1, 2, 2, 4]) if is_semaphore else 1)
        if wakeups and claim.inbox and not is_semaphore and self.chance(0.3, wakeups=0.9, queues=0):
            return name.enter_in_turn(claim)
        usual = name.queue.turnstile.capacity if name.queue else 3 if is_semaphore else 1
        return name.enter(
            claim,
            pick([1, 2, 3, 4]) if self.chance(0.1, semaphores=0.2) else usual,
            nowait=self.chance(0.15),
            tied=bool(claim.inbox) and self.chance(0, tied=0.3, everything=0.1),
            announces=self.chance(0.05, everything=0.3),
        )


def close_or_reconnect(database: Database, names: list[Checked], inbox: str, how: str) -> None:
    """Register a client, or make its connection look closed, or its process id taken by a later connection."""
    database.main.sql(f"UPDATE @.client SET {how} WHERE inbox = '{inbox}'" if how else f"SELECT @.tie('{inbox}')")
    database.main.sql("UPDATE @.client SET missed = NULL")  # the reference never forgets a registration
    for name in names:
        (name.closed.add if how else name.closed.discard)(inbox)


@pytest.mark.parametrize("mix", MIXES)
@pytest.mark.parametrize("seed", range(6))
def test_turnstiles_behave_as_the_reference(database: Database, seed: int, mix: str) -> None:
    draw = RandomSteps(mix, seed)
    pick = draw.random.choice
    kinds = {"semaphores": ["semaphore"] * 2, "queues": ["lock"] * 2, "wakeups": ["lock"] * 2}
    names = [Checked(database, kind, str(n)) for n, kind in enumerate(kinds.get(mix, ["lock", "semaphore"]))]
    for inbox in INBOXES[:2]:
        close_or_reconnect(database, names, inbox, "")
    for _ in range(200):
        if draw.chance(0.15, uncontended=0.3):
            database.advance(TOMBSTONE_S if draw.chance(0.1) else TICK_S * pick([1, 1, 1, 2, 3, 5]))
        if draw.chance(0.03, tied=0.1):
            close_or_reconnect(
                database, names, pick(INBOXES[:2]), pick(["", "", "pid = 0", "started = started - interval '1 ms'"])
            )
        name = pick(names)
        if draw.chance(0.08):
            database.race(draw.step(name), draw.step(name, wakeups=False), main_first=draw.chance(0.5))
        else:
            database.run(draw.step(name))
        if draw.chance(0.3):
            pick(names).peek()
    for name in names:
        name.peek()


def cell_step(database: Database, reference: MemoryEngine, draw: random.Random, name: str) -> Step:
    """Draw a step of the cell's writer, or of one that differs from it in one part of the fence or in the version."""
    pick, cell = draw.choice, reference.cells.get(name)
    fence, version = (cell.head.fence, cell.head.version) if cell else (Fence("lock:x", 5, "a", 2), 1)
    if draw.random() < 0.5:
        step = pick([-1, 1])
        others = [pick(["lock:x", "lock:y"]), fence.token + step, pick("ab"), fence.opening + step]
        fence = Fence(*(pick([own, own, other]) for own, other in zip(fence, others, strict=True)))
    changes = [Change(pick("klm"), pick([None, b"", b"1", b"2"]), pick([False, True])) for _ in range(pick(range(4)))]
    operation, *values = pick(
        [("open", fence)] * 6
        + [("put", fence, version + pick([0, 0, 0, 0, -1, 1]), pick("opq"), pick([None, b"", b"v", b"w"]), changes)] * 9
        + [("read", pick([None, None, [], ["k"], ["l", "m"]]), pick([True, True, False]))] * 4
        + [("drop",)]
    )

    def check(reply: Any, _: object) -> None:
        assert reply == getattr(reference, operation)(name, *values).body(), (operation, name, values)

    return Step(getattr(database.engine, operation)(name, *values), check)


@pytest.mark.parametrize("seed", range(4))
def test_cells_behave_as_the_reference(database: Database, seed: int) -> None:
    draw, reference = random.Random(seed), MemoryEngine()
    for _ in range(250):
        name = draw.choice("xy")
        step = cell_step(database, reference, draw, name)
        if draw.random() < (0.15 if name in reference.cells else 0.5):
            database.race(step, cell_step(database, reference, draw, name), main_first=True)
        else:
            database.run(step)
    stored = sum(len(cell.entries) for cell in reference.cells.values())
    assert database.main.sql("SELECT count(*) FROM @.entry") == [[str(stored)]]
