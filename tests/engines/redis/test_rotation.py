"""A client whose URL is from a file follows a rotated password, on every kind of deployment."""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from holdfast.errors import Misuse
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.lab.servers.redis import RedisServer

type Connect = Callable[..., Any]


@contextlib.contextmanager
def user_on(servers: Sequence[RedisServer], password: str) -> Iterator[None]:
    """Let the user "app" log in. Its connections end with the block."""
    for server in servers:
        assert server.command("ACL", "SETUSER", "app", "on", f">{password}", "~*", "&*", "+@all").startswith(b"+OK")
    try:
        yield
    finally:
        for server in servers:
            server.command("ACL", "DELUSER", "app")


@pytest.mark.parametrize(
    "kind", ["redis", "quorum", *(pytest.param(kind, marks=pytest.mark.slow) for kind in ("sentinel", "cluster"))]
)
def test_a_rotated_password_is_read_from_the_file(
    kind: str, connect: Connect, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    url = request.getfixturevalue(f"{kind}_url") + ("" if kind == "quorum" else "?wait_replicas=0")
    deployment = request.getfixturevalue(f"{kind}_session")
    servers = [deployment] if kind == "redis" else deployment.all()
    file = tmp_path / "url"
    file.write_text(url.replace("://", "://app:first@"))
    client = connect(f"file:{file}", patience_s=30)
    with user_on(servers, "first"):
        client.lock("job").acquire().release()
    with user_on(servers, "second"):
        file.write_text(url.replace("://", "://app:second@"))
        client.lock("job").acquire().release()
        if kind == "sentinel":  # which would also serve a client that gives up its login
            assert any(b"user=app" in sentinel.command("CLIENT", "LIST") for sentinel in deployment.sentinels)
    with user_on(servers, "third"), pytest.raises(Misuse, match="refused the user or password"):
        client.lock("job").acquire()


def test_a_node_of_a_quorum_does_not_get_the_password_of_another_host(
    quorum_session: QuorumServers, connect: Connect, tmp_path: Path
) -> None:
    nodes = quorum_session.servers
    file = tmp_path / "url"

    def write(password: str, *numbers: int) -> None:
        file.write_text("redis+quorum://" + ",".join(f"app:{password}@127.0.0.1:{nodes[n].port}" for n in numbers))

    write("first", 0, 1, 4)
    client = connect(f"file:{file}", patience_s=30)
    write("second", 2, 3, 4)
    with user_on(nodes, "second"), pytest.raises(Misuse, match="refused the user or password"):
        client.lock("job").acquire()
