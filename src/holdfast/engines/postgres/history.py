"""What a client has seen of its database, from which it tells whether a server has kept all claims. No I/O."""

from typing import Any, NamedTuple

from ...continuity import Continuity
from ...errors import Unavailable
from .schema import COMMIT_COLUMNS

STATE = f"""SELECT version, {COMMIT_COLUMNS}, pg_catalog.txid_snapshot_xmax(pg_catalog.txid_current_snapshot()),
  pg_catalog.concat('@schema@.meta'::regclass::oid, ' ', pg_catalog.date_part('epoch', created)),
  CASE WHEN pg_catalog.current_setting('synchronous_commit') = 'off'
    THEN pg_catalog.date_part('epoch', pg_catalog.pg_stat_get_bgwriter_stat_reset_time()) END,
  pg_catalog.date_part('epoch', pg_catalog.now() - greatest(created, pg_catalog.pg_postmaster_start_time())),
  EXISTS (SELECT FROM @schema@.turnstile WHERE address = pg_catalog.decode('@loss@', 'hex') AND admitted > 0)
FROM (
  SELECT max(version) AS version, max(pg_catalog.to_jsonb(m) ->> 'created')::timestamptz AS created FROM @schema@.meta m
) meta"""
"""The schema's layout, and what `ServerHistory.meet` reads. An older release's table lacks the column ``created``."""

_TIMELINE = "pg_catalog.left(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 8)"

LINEAGE = ("SELECT system_identifier FROM pg_catalog.pg_control_system()", f"SELECT {_TIMELINE}")
"""The system identifier and the timeline. The control file's own timeline lags behind a promotion.

They are two queries, because a server may forbid the functions of either.
"""

_WAL_WRITER_AGE = (
    "SELECT pg_catalog.date_part('epoch', pg_catalog.now() - min(backend_start))"
    " FROM pg_catalog.pg_stat_activity WHERE backend_type = 'walwriter'"
)
_CHECKPOINT_AGE = (
    "SELECT pg_catalog.date_part('epoch', pg_catalog.now() - min(checkpoint_time) - interval '1 second')"
    " FROM pg_catalog.pg_control_checkpoint()"
    f" WHERE pg_catalog.lpad(pg_catalog.to_hex(timeline_id), 8, '0') = pg_catalog.lower({_TIMELINE})"
)

AGES = (_WAL_WRITER_AGE, _CHECKPOINT_AGE)
"""Lower bounds of the seconds since the server's promotion, both by its own clock. Either may be NULL, or forbidden.

A standby has no WAL writer, but only a role with ``pg_read_all_stats`` sees when that process began. Any role sees when
the last finished checkpoint began, rounded down to a second. One on the present timeline began after the promotion.

The server's start and its last replayed commit prove nothing, since both precede the promotion.
"""


class _Primary(NamedTuple):
    """What a connection has read about its server. An empty field is not known, which proves no change."""

    place: tuple[str, str]
    system: bytes
    schema: bytes
    timeline: bytes  # eight hexadecimal digits; each promotion and each recovery to a point in time raises it
    recovered: bytes  # when the statistics were reset, as each crash does; only known if commits are asynchronous
    promoted_s: float  # it has been on this timeline for at least so long


def life_in(state: list[bytes]) -> bytes:
    """Return the server's life in a result of `STATE`."""
    _, life, *_ = state
    return life


def schema_in(state: list[bytes]) -> bytes:
    """Return what identifies the schema in a result of `STATE`. A restart or a failover does not change it."""
    _, _, _, _, _, schema, *_ = state
    return schema


def _start_in(life: bytes) -> bytes:
    """Return the part of a life that says when the server was started."""
    _, _, started = life.partition(b" ")
    return started


def _differ(new: bytes, last: bytes) -> bool:
    return bool(new and last) and new != last


def _is_replaced(new: _Primary, last: _Primary) -> bool:
    return new.schema != last.schema or _differ(new.system, last.system)


class ServerHistory:
    """Compares each server with those before it, and reports to ``continuity`` if claims may have been lost."""

    def __init__(self) -> None:
        self.continuity = Continuity()
        self.life = b""
        """Names the schema, and the run of the server, that the newest connection found. No other's word counts."""
        self.loss_address = b""
        """The address of the turnstile in which clients leave the mark of a loss."""
        self._is_replicated = False
        self._server: _Primary | None = None
        self._transaction = 0  # the highest id of a transaction that granted or renewed something

    def state_query(self, schema: str) -> str:
        return STATE.replace("@schema@", f'"{schema}"').replace("@loss@", self.loss_address.hex())

    def lineage_queries(self, state: list[bytes]) -> tuple[str, ...]:
        """Return `LINEAGE`, and also `AGES` if the server with this result of `STATE` may have been promoted."""
        may_be_successor = self._server is not None and life_in(state) != self.life
        return LINEAGE + AGES if may_be_successor else LINEAGE

    def meet(self, place: tuple[str, str], state: list[bytes], lineage: list[bytes]) -> bytes:
        """Judge the primary at ``place`` by the results of `STATE` and `lineage_queries`, and return its life.

        Raises `Unavailable` if one at another place has succeeded it. At the same place, it has been restored.
        """
        _, life, commits, _, next_transaction, schema, recovered, age_s, has_loss_mark = state
        last = self._server
        system, timeline, *ages = lineage
        promoted_s = max([0.0, *(float(age) for age in ages if age)])
        new = _Primary(place, system, schema, timeline, recovered, promoted_s)
        if last is None:
            self.continuity.saw(None, max(0.0, float(age_s)))
        else:
            lacks_commits = life != self.life and int(next_transaction) <= self._transaction
            self._compare(new, last, life, lacks_commits)
        is_other_run = life != self.life
        if is_other_run:
            self._note_commits(commits)
            if has_loss_mark == b"t":
                self.continuity.suspect()
        if last is not None and not _is_replaced(new, last):
            # With listen_url=, the connection for signals may have other settings and rights than those for calls.
            new = new._replace(
                system=system or last.system, timeline=timeline or last.timeline, recovered=recovered or last.recovered
            )
        self._server = new
        self.life = life
        if is_other_run and last is not None:
            # A release waits neither for the disk nor for a standby, so a server with all claims may still lack it.
            self.continuity.primary_changed()
        return life

    def _compare(self, new: _Primary, last: _Primary, life: bytes, lacks_commits: bool) -> None:
        """Report a loss if ``new`` may lack claims of ``last``. With ``lacks_commits``, it lacks some for certain."""
        has_other_timeline = _differ(new.timeline, last.timeline)
        has_earlier_timeline = has_other_timeline and new.timeline < last.timeline
        # Clients share the time of a loss if they give it the same name, whichever sign of it each has seen.
        branch = (new.system, new.schema, new.timeline)
        if _is_replaced(new, last):
            # A test suite drops its database on a running server, and then makes new clients. A client that is left
            # over must not stop those. The system identifier would miss a new disk that was made from an image.
            is_other_run = _start_in(life) != _start_in(self.life)
            self._lost("its database or schema was replaced", *branch, binds=is_other_run)
        elif has_earlier_timeline and new.place != last.place:
            raise Unavailable(
                f"PostgreSQL at {':'.join(new.place)} is a former primary, which {':'.join(last.place)} has "
                "succeeded: make it a standby; if it is meant to replace its successor, restart this process"
            )
        elif has_other_timeline and not has_earlier_timeline and (lacks_commits or not self._is_replicated):
            # Even a standby that has received a clean shutdown cannot tell whether its primary ran again after that.
            why = "a standby was promoted that was not synchronous, or a backup was restored"
            self._lost(why, *branch, least_age_s=new.promoted_s)
        elif _differ(new.recovered, last.recovered):
            self._lost("it crashed while synchronous_commit was off", *branch, life, new.recovered)
        elif has_earlier_timeline or lacks_commits:
            # A restored copy may hold the mark of an earlier loss on the same branch.
            self._lost("it has gone back to an earlier state", *branch, life)

    def _lost(self, why: str, *name: bytes, binds: bool = True, least_age_s: float = 0.0) -> None:
        self.continuity.lost(why, life=b" ".join(name).decode(), binds=binds, least_age_s=least_age_s)
        self._transaction = 0

    def _note_commits(self, level: bytes) -> None:
        self._is_replicated = level == b"on"
        # A signal may come from a commit that no standby has, even on a former primary. A reply never does.
        self.continuity.signals_admit = not self._is_replicated

    def note(self, result: Any) -> bytes:
        """Record the `COMMIT_COLUMNS` in a reply, and return the life of the server that sent it."""
        life: bytes = result.get_value(0, 1)
        if life == self.life:
            self._note_commits(result.get_value(0, 2))
            self._transaction = max(self._transaction, int(result.get_value(0, 3) or 0))
        return life
