"""The switchover in ``docs/postgres.md`` is run as printed, on a primary and an asynchronous standby."""

import re
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast.continuity import LONGEST_RECOVERY_DELAY_S
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import binary, prepare
from tests.support import ROOT
from tests.support.pages import blocks
from tests.support.postgres_live import LivePostgres, standby_of

pytestmark = pytest.mark.live

PAGE = ROOT / "docs" / "postgres.md"


class Switchover:
    """Two servers, and the guide's steps for them."""

    def __init__(self, old: LivePostgres, new: LivePostgres) -> None:
        self.old = old
        self.new = new
        self._naming, self._promotion, self._reset = (
            block.text.splitlines() for block in blocks(PAGE) if block.kind == "sql"
        )

    def connect(self) -> holdfast.Client:
        hosts = f"127.0.0.1:{self.old.port},127.0.0.1:{self.new.port}"
        return holdfast.connect(f"postgresql://postgres@{hosts}/postgres", patience_s=60)

    def name_the_standby(self) -> None:
        *statements, query = self._naming
        run(self.old, statements)
        eventually(lambda: self.old.sql(query) == [("sync",)])

    def switch(self) -> None:
        (arguments,) = re.findall(r"`pg_ctl ([^`]+)`", PAGE.read_text("utf-8"))
        prepare(binary("pg_ctl"), *arguments.split(), "-D", str(self.old.data))
        run(self.new, self._promotion)

    def reset(self) -> None:
        self.old.kill()
        (self.old.data / "standby.signal").touch()
        self.old.settings += (f"primary_conninfo={self.new.url}",)
        self.old.start()
        run(self.old, self._reset)


def run(server: LivePostgres, statements: list[str]) -> None:
    for statement in statements:
        server.sql(statement)


def gets_at_once(client: Any, name: str) -> bool:
    lease = client.lock(name, ttl_s=300).try_acquire()
    if lease is not None:
        lease.release()
    return lease is not None


@pytest.fixture
def switchover(tmp_path: Path) -> Iterator[Switchover]:
    with ExitStack() as stack:
        old = LivePostgres(tmp_path)
        stack.callback(old.close)
        new = standby_of(old, tmp_path, "cluster_name=db2")  # the default of its application_name
        stack.callback(new.close)
        yield Switchover(old, new)


def test_the_steps_cause_no_recovery_delay_and_no_second_holder(switchover: Switchover) -> None:
    with switchover.connect() as holder, switchover.connect() as rival:
        # Both clients first see an asynchronous standby, so they have to learn of the change.
        early = holder.lock("early", ttl_s=300).acquire()
        assert gets_at_once(rival, "free")

        switchover.name_the_standby()
        late = holder.lock("late", ttl_s=300).acquire()
        assert gets_at_once(rival, "free")
        switchover.switch()

        with switchover.connect() as newcomer:
            for number, client in enumerate((holder, rival, newcomer)):
                assert gets_at_once(client, f"free-{number}")
                assert client.session.continuity.recovery_delay() is None
            for client in (rival, newcomer):
                assert not gets_at_once(client, "early")
                assert not gets_at_once(client, "late")

        switchover.reset()
        for server in (switchover.old, switchover.new):
            eventually(lambda server=server: server.sql("SHOW synchronous_standby_names") == [("",)])
        early.release()  # raises if the lease was lost
        late.release()
        with rival.lock("late").acquire(timeout_s=60) as successor:
            assert successor.token > late.token


def test_a_client_that_was_idle_waits_as_the_guide_says(switchover: Switchover) -> None:
    assert f"at most {LONGEST_RECOVERY_DELAY_S:g} s" in PAGE.read_text("utf-8")
    with switchover.connect() as active, switchover.connect() as idle:
        assert gets_at_once(idle, "free")
        switchover.name_the_standby()
        assert gets_at_once(active, "free")
        switchover.switch()

        assert gets_at_once(active, "active")
        assert not gets_at_once(idle, "idle")
        assert gets_at_once(active, "active"), "a client that has reconnected does not join the delay"
        with switchover.connect() as newcomer:
            assert not gets_at_once(newcomer, "new")
        idle.lock("short", ttl_s=1).acquire(timeout_s=60).release()
