"""What a client has seen of its database, from which it tells whether a server has kept all claims. No I/O."""

from __future__ import annotations

from typing import Any, NamedTuple

from ...continuity import Continuity
from ...errors import Unavailable
from .schema import WITNESS

STATE = f"""SELECT version, {WITNESS}, pg_catalog.txid_snapshot_xmax(pg_catalog.txid_current_snapshot()),
  pg_catalog.concat('@schema@.meta'::regclass::oid, ' ', pg_catalog.date_part('epoch', created)),
  CASE WHEN pg_catalog.current_setting('synchronous_commit') = 'off'
    THEN pg_catalog.date_part('epoch', pg_catalog.pg_stat_get_bgwriter_stat_reset_time()) END,
  pg_catalog.date_part('epoch', pg_catalog.now() - greatest(created, pg_catalog.pg_postmaster_start_time()))
FROM (
  SELECT max(version) AS version, max(pg_catalog.to_jsonb(m) ->> 'created')::timestamptz AS created FROM @schema@.meta m
) meta"""
"""The schema's layout, and what `ServerHistory.meet` reads. An older release's table lacks the column ``created``."""

LINEAGE = (
    "SELECT system_identifier, pg_catalog.left(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 8)"
    " FROM pg_catalog.pg_control_system()"
)
"""The system identifier and the timeline. The control file's own timeline lags behind a promotion."""


class _Primary(NamedTuple):
    place: tuple[str, str]
    database: tuple[bytes, bytes]
    timeline: bytes  # eight hexadecimal digits; each promotion and each recovery to a point in time raises it
    recovered: bytes  # when the statistics were reset, as each crash does; only known if commits are asynchronous


class ServerHistory:
    """Compares each server with those before it, and reports to ``continuity`` if claims may have been lost."""

    def __init__(self) -> None:
        self.continuity = Continuity()
        self.life = b""
        """Names the schema, and the run of the server, that the newest connection found. No other's word counts."""
        self._is_replicated = False
        self._server: _Primary | None = None
        self._transaction = 0  # the highest id of a transaction that granted or renewed something

    def meet(self, place: tuple[str, str], state: list[bytes], lineage: list[bytes]) -> bytes:
        """Judge the primary at ``place`` by its rows of `STATE` and `LINEAGE`, and return its life.

        Raises `Unavailable` if one at another place has succeeded it. At the same place, it has been restored.
        """
        _, life, commits, _, next_transaction, schema, recovered, age_s = state
        last = self._server
        new = _Primary(place, (lineage[0], schema), lineage[1], recovered)
        if last is None:
            self.continuity.saw(None, max(0.0, float(age_s)))
        elif new.database != last.database:
            self._lost("its database or schema was replaced")
        elif new.timeline < last.timeline and new.place != last.place:
            raise Unavailable(
                f"PostgreSQL at {':'.join(place)} is a former primary, which {':'.join(last.place)} has succeeded: "
                "make it a standby; if it is meant to replace its successor, restart this process"
            )
        elif new.timeline < last.timeline or (life != self.life and int(next_transaction) <= self._transaction):
            self._lost("it has gone back to an earlier state")
        elif new.timeline != last.timeline and not self._is_replicated:
            self._lost("a standby was promoted that was not synchronous, or a backup was restored")
        elif recovered and last.recovered and recovered != last.recovered:
            self._lost("it crashed while synchronous_commit was off")
        if life != self.life:
            self._note_commits(commits)
        # With listen_url=, the connection for signals may have other settings than those for calls.
        self._server = new._replace(recovered=recovered or last.recovered) if last else new
        self.life = life
        return life

    def _lost(self, why: str) -> None:
        # The server's own age says nothing: another may have granted leases until just now.
        self.continuity.lost(why)
        self._transaction = 0

    def _note_commits(self, level: bytes) -> None:
        self._is_replicated = level == b"on"
        # A signal may come from a commit that no standby has, even on a former primary. A reply never does.
        self.continuity.signals_admit = not self._is_replicated

    def note(self, result: Any) -> bytes:
        """Record the columns of `WITNESS` in a reply, and return the life of the server that sent it."""
        life: bytes = result.get_value(0, 1)
        if life == self.life:
            self._note_commits(result.get_value(0, 2))
            self._transaction = max(self._transaction, int(result.get_value(0, 3) or 0))
        return life
