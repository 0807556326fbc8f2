"""A client that listens again tells the server so, since a crash may have undone an admission that it relies on."""

from contextlib import closing

import pytest

import holdfast
from holdfast._commands.core_access import look
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.model import Turnstile
from tests.support.peer import Peer

pytestmark = pytest.mark.live

LOCK = Turnstile("lock", "x", 1)
TTL_S = 900


def test_a_claim_from_before_a_lost_registration_keeps_its_lease(
    postgres_session: PostgresServer, postgres_url: str
) -> None:
    sql = postgres_session.sql
    connections = "SELECT pid FROM pg_stat_activity WHERE application_name = 'again'"
    registration = f"FROM holdfast.client WHERE pid IN ({connections})"
    waiter = Peer("sync", f"{postgres_url}?application_name=again", patience_s=50.0)
    with closing(waiter), holdfast.connect(postgres_url, patience_s=50.0) as hf:
        with hf.lock("x", ttl_s=TTL_S):
            waiter.order("acquire", "x", TTL_S)
            eventually(lambda: look(hf, LOCK).waiting and sql(f"SELECT pid {registration}"))
            # A crash empties this table, and ends the connection.
            ((pid,),) = sql(f"DELETE {registration} RETURNING pid")
            sql(f"SELECT pg_terminate_backend({pid})")
            eventually(lambda: sql(f"SELECT pid {registration}"))
            ((pid,),) = sql(f"SELECT pid {registration}")
            waiter.process.kill()
            eventually(lambda: not sql(f"{connections} UNION SELECT pid FROM pg_locks WHERE pid = {pid}"))
        (claim,) = look(hf, LOCK).claims
        assert claim.remaining_s > TTL_S / 2
