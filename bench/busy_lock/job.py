"""What the processes of one subject do."""

from dataclasses import dataclass
from typing import Literal, TypedDict

BATCH_S = 0.005
MAX_SIZE = 500
"""The most orders in a batch."""
START_S = 60.0

type Api = Literal["threads", "asyncio", "http"]
Kind = Literal["peer", "limit", "lock", "sticky", "batched", "by-hand", "none"]
"""What guards a sale.

- ``peer``: the engine's usual lock, behind a mutex, so that only one caller of each process asks the server.
- ``limit``: only a mutex, in a single process.
- ``lock``: holdfast's lock with default options.
- ``sticky``: holdfast's lock with ``sticky=True`` and `BATCH_S`.
- ``batched``: holdfast's ``batched``, which sells to all callers that wait in a process under one lease.
- ``by-hand``: the engine's usual lock, with hand-written batching.
- ``none``: nothing, which shows that faults are noticed.
"""
OF_HOLDFAST: tuple[Kind, ...] = ("lock", "sticky", "batched")


class LockOptions(TypedDict, total=False):
    timeout_s: float
    sticky: bool
    batch_s: float


@dataclass(frozen=True, kw_only=True)
class Setting:
    """The conditions that all subjects of a comparison share."""

    engine: str
    lock_url: str
    stock_url: str | None
    """The Redis that counts the sales. With None, a holder does nothing."""
    api: Api
    processes: int = 2
    callers: int = 1
    """The threads or tasks of each process. Over HTTP, its connections, unless orders come at random."""
    timeout_s: float = 1.0


@dataclass(frozen=True)
class Job:
    """One subject's lock and stock, and the file of their `Watch`."""

    setting: Setting
    kind: Kind
    name: str
    watch_file: str

    @property
    def stock_key(self) -> str:
        return f"sold:{self.name}"

    @property
    def lock_options(self) -> LockOptions:
        if self.kind == "sticky":
            return LockOptions(timeout_s=self.setting.timeout_s, sticky=True, batch_s=BATCH_S)
        return LockOptions(timeout_s=self.setting.timeout_s)
