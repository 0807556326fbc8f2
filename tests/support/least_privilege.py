"""Read the commands in docs/managed-services.md, and use every feature of a client that has only these rights."""

import os
import re
import subprocess
import threading
from collections.abc import Iterable

import holdfast
from holdfast._commands.status.overview import gather
from holdfast._runtime.threads import drive
from holdfast.doctor import examine
from holdfast.engines import engine_for
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.model import Turnstile
from holdfast.sync import Client
from tests.support import ROOT

PAGE = (ROOT / "docs/managed-services.md").read_text("utf-8")
TTL_S = 39.0
"""The longest that all engines take. A waiter whom no signal reaches would look after a third of it."""


def blocks(heading: str) -> list[str]:
    """The code under a heading of the page, with its lines joined where they go on."""
    _, _, rest = PAGE.partition(f"### {heading}\n")
    assert rest, heading
    return re.findall(r"^```\w+\n(.*?)^```", rest.partition("\n##")[0].replace("\\\n", ""), re.MULTILINE | re.DOTALL)


def run(text: str, **environment: str) -> None:
    """A block of commands, as a reader's shell would run it."""
    subprocess.run(["sh", "-ec", text], check=True, env={**os.environ, **environment}, capture_output=True)


def make_redis_user(servers: Iterable[RedisServer], *whats: str) -> None:
    """By the page's command, and with what its table adds for ``whats``."""
    (command,) = blocks("Redis and Valkey")
    for server in servers:
        run(command.replace("redis-cli", f"redis-cli -p {server.port}"))
        for what in whats:
            assert server.command("ACL", "SETUSER", "app", *more_for(what)).startswith(b"+OK")


def more_for(what: str) -> list[str]:
    (rules,) = re.findall(rf"^\| {re.escape(what)} \| `(.*)` \|$", PAGE, re.MULTILINE)
    return str(rules).replace("\\|", "|").split()


def as_user(url: str, user: str) -> str:
    return url.replace("://", f"://{user}@")


def can_do_everything(url: str, namespace: str = "") -> None:
    """Lock, wait and be woken, write, join, lead, share, and see all of it."""
    with holdfast.connect(url, namespace=namespace) as one, holdfast.connect(url, namespace=namespace) as other:
        writes_and_wakes(one, other)
        with one.group("workers").join(b"here"), one.election("boss").campaign(b"me"):
            (member,) = other.group("workers").members()
            assert member.payload == b"here"
            leader = other.election("boss").leader()
            assert leader is not None
            assert leader.payload == b"me"
            seen = drive(gather(other.session))
            assert (len(seen.groups), len(seen.elections)) == (1, 1)
        with one.partitions("orders", 1).join() as share:
            while not share.owned:
                share.wait_change(20)
            share.owned[0].save(b"7")


def writes_and_wakes(one: Client, other: Client) -> None:
    """A holder writes, and its release wakes who waits."""
    tokens: list[int] = []

    def wait() -> None:
        with other.lock("x", ttl_s=TTL_S, timeout_s=TTL_S / 4) as lease:
            tokens.append(lease.token)

    waiter = threading.Thread(target=wait)
    with one.lock("x", ttl_s=TTL_S) as lease:
        one.cell("x").open(lease).put(b"done")
        waiter.start()
        eventually(lambda: drive(one.session.call(one.session.engine.look(Turnstile("lock", "x", 1)))).waiting)
    waiter.join()
    assert tokens > [lease.token]
    assert other.cell("x").read().value == b"done"


def rights(url: str, namespace: str = "") -> str:
    """What the doctor says of the user's rights, if they are worth a word."""
    report = examine(engine_for(url, namespace), measure_s=0.02, watch_s=0.01)
    return next((one.severity for one in report.findings if one.check == "rights"), "fine")
