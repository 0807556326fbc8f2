"""The SQL that creates the schema, the statements that call its functions, and their binary format."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from importlib import resources
from typing import Any, NamedTuple

from ...contract import LAYOUT

OLDEST_SERVER = 12
"""The oldest major version of PostgreSQL that holdfast works with."""

BOOL, BYTEA, INT8, TEXT = 16, 17, 20, 25
BYTEAS, INT8S, TEXTS = 1001, 1016, 1009
BINARY = (BYTEA, BYTEAS, INT8S, TEXTS)
"""The types whose values are sent in binary, so that nothing has to be escaped."""


WITNESS = (
    "pg_catalog.concat('@schema@.meta'::regclass::oid, ' ',"
    " pg_catalog.date_part('epoch', pg_catalog.pg_postmaster_start_time())),"
    " CASE WHEN pg_catalog.current_setting('synchronous_commit') IN ('off', 'local')"
    " THEN pg_catalog.current_setting('synchronous_commit')"
    " WHEN pg_catalog.current_setting('synchronous_standby_names') = '' THEN 'local' ELSE 'on' END,"
    " pg_catalog.txid_current_if_assigned()"
)
"""The columns that follow a grant or a renewal: the server's life, how far a commit goes, and the transaction's id.

Each reply has them, because a connection outlasts a schema, and behind a pooler even a server.
"""


class Statement:
    """An SQL statement, or without ``sql`` a call of the stored function ``name``.

    In ``sql``, @schema@ stands for the schema. With ``rows``, it returns a list of rows instead of a single value.
    The reply of a function that ``grants`` also has the columns of `WITNESS`.
    """

    __slots__ = ("formats", "grants", "name", "result_format", "rows", "sql", "types")

    def __init__(
        self, name: str, types: tuple[int, ...], rows: bool = False, sql: str = "", *, grants: bool = False
    ) -> None:
        self.name = name
        self.types = types
        self.formats = [int(one in BINARY) for one in types]  # a list, because psycopg 3.2 accepts no tuple
        self.rows = rows
        self.result_format = int(rows)
        self.grants = grants
        marks = ",".join(f"${number}" for number in range(1, len(types) + 1))
        self.sql = (
            sql or f"SELECT {'* FROM ' if rows else ''}@schema@.{name}({marks}){f', {WITNESS}' if grants else ''}"
        )

    def text(self, schema: str) -> bytes:
        return self.sql.replace("@schema@", f'"{schema}"').encode()


ENTER = Statement("enter", (BYTEA, BYTEA, BOOL, INT8, INT8, INT8, TEXT, TEXT, BOOL, BYTEA, BYTEA), grants=True)
LEAVE = Statement("leave", (BYTEA, BYTEA, BOOL, INT8))
RENEW = Statement("renew", (BYTEAS, BYTEAS, INT8S, TEXTS), grants=True)
LOOK = Statement(
    "look", (BYTEA,), rows=True, sql="SELECT l.*, now - age - token FROM @schema@.now_us() now, @schema@.look($1) l"
)
"""The last column is how long a claim waited: see `note_admission` in admission.sql."""
PAGE = Statement(
    "page",
    (BYTEA, BYTEA, INT8),
    rows=True,
    sql="""SELECT address, capacity, channel <> '', admitted, waiting,
      CASE WHEN alone IS NULL THEN EXISTS (SELECT FROM @schema@.claim c WHERE c.turnstile = t.id AND c.ends > now_us)
        ELSE next_end > now_us END
    FROM (SELECT * FROM @schema@.turnstile WHERE address > $1 AND address < $2 ORDER BY address LIMIT $3) t,
      @schema@.now_us() now_us ORDER BY address""",
)
"""Up to $3 turnstiles between the addresses $1 and $2. The last column says whether one has a live claim."""
OPEN = Statement("open", (BYTEA, BYTEA, INT8, BYTEA, INT8), rows=True)
PUT = Statement(
    "put", (BYTEA, BYTEA, INT8, BYTEA, INT8, INT8, BYTEA, BYTEA, TEXTS, BYTEAS, BYTEAS), rows=True
)  # fmt: skip
READ = Statement("read", (BYTEA, BOOL, BYTEAS), rows=True)
READ_ENTRIES = Statement(
    "read_entries",
    (BYTEA, BOOL, BYTEAS),
    rows=True,
    sql="SELECT c.version, c.token, c.claim, e.key, e.value FROM @schema@.cell c"
    " LEFT JOIN @schema@.entry e ON e.cell = c.id AND ($2 OR e.key = ANY ($3)) WHERE c.name = $1",
)
"""Like `READ` without the value: one row for each entry, which starts with the cell's version, token and claim."""
DROP = Statement("drop", (BYTEA,), sql="SELECT @schema@.drop($1) <> accepted FROM @schema@.open($1, '', 0, '', 0)")
"""Opening under no lock is accepted only if it makes the cell. So even a retry writes, and waits for the standby."""
PING = Statement("now_us", ())
NOTIFY = Statement("notify", (TEXT, TEXT), sql="SELECT pg_catalog.pg_notify($1, $2)")
PREPARED = (ENTER, LEAVE, RENEW, OPEN, PUT)

ENTER_IN_TURN = Statement("enter_in_turn", (BYTEA, BYTEA, INT8, TEXT, BYTEA, BYTEA), grants=True)
AWAIT_TURN = Statement("await_turn", (BYTEA, TEXT))
PASS_ON = Statement("pass_on", (BYTEA, BYTEA, BOOL, INT8, INT8, INT8))
UNLOCK = Statement("unlock", (INT8, INT8), sql="SELECT pg_catalog.pg_advisory_unlock($2 # ($1 << 51))")
TURNS = (ENTER_IN_TURN, AWAIT_TURN, PASS_ON)
"""The statements of turns.sql. A schema of the first version lacks their functions until `extension` upgrades it."""


def array(element: int, values: Sequence[bytes]) -> bytes:
    """Encode a list of values as a PostgreSQL array in binary format."""
    if not values:
        return struct.pack("!iii", 0, 0, element)
    parts = [struct.pack("!iiiii", 1, 0, element, len(values), 1)]
    for value in values:
        parts += (struct.pack("!i", len(value)), value)
    return b"".join(parts)


class BinaryRow(NamedTuple):
    result: Any
    number: int

    def data(self, column: int) -> bytes | None:
        value: bytes | None = self.result.get_value(self.number, column)
        return value

    def octets(self, column: int) -> bytes:
        return self.data(column) or b""

    def number_at(self, column: int) -> int:
        return int.from_bytes(self.octets(column), signed=True)

    def truth(self, column: int) -> bool:
        return self.octets(column) == b"\x01"


def rows_of(result: Any) -> list[BinaryRow]:
    return [BinaryRow(result, number) for number in range(result.ntuples)]


LOCK_KEY = 0x686F6C6466617374  # "holdfast" in ASCII
"""The key of the advisory lock that a client holds while it creates or extends the schema."""


def _text(name: str) -> str:
    return resources.files(__name__.rpartition(".")[0]).joinpath(name).read_text("utf-8")


_TABLES_AND_FUNCTIONS = "\n".join(map(_text, ("turnstile.sql", "admission.sql", "turns.sql", "cell.sql")))


def script(schema: str) -> bytes:
    meta = (
        "CREATE TABLE @schema@.meta (version integer NOT NULL, created timestamptz DEFAULT pg_catalog.now());\n"
        f"INSERT INTO @schema@.meta VALUES ({LAYOUT});"
    )
    return f"{_TABLES_AND_FUNCTIONS}\n{meta}".replace("@schema@", f'"{schema}"').encode()


def is_current(schema: str) -> str:
    """Return an SQL expression that is true if the schema has all columns and functions of this release."""
    return _has(schema, "revision_5()")


def has_turns(schema: str) -> str:
    """Return an SQL expression that is true if the schema has the functions that `TURNS` call, of whichever release."""
    return _has(schema, "pass_on(bytea,bytea,boolean,bigint,bigint,bigint)")


def _has(schema: str, function: str) -> str:
    return f"({_has_sizes(schema)} AND pg_catalog.to_regprocedure('\"{schema}\".{function}') IS NOT NULL)"


def _has_sizes(schema: str) -> str:
    return (
        f"EXISTS (SELECT FROM pg_catalog.pg_attribute WHERE attrelid = pg_catalog.to_regclass('\"{schema}\".claim')"
        " AND attname = 'capacity')"
    )


def extension(schema: str) -> str:
    """Return the SQL that adds the columns and functions that an older ``schema`` lacks.

    The upgrade is skipped if the role does not own the schema, a publication names the table ``client``, or a table
    stays locked for 500 ms. Waiting longer could make PostgreSQL detect a deadlock and abort another client's call.
    """
    return f"""DO $extension$ BEGIN
  PERFORM pg_catalog.set_config('lock_timeout', '500ms', true);
  PERFORM pg_catalog.pg_advisory_xact_lock({LOCK_KEY});
  IF NOT {_has_sizes(schema)} THEN
    ALTER TABLE @schema@.claim ADD COLUMN capacity bigint;
    UPDATE @schema@.claim c SET capacity = t.capacity FROM @schema@.turnstile t WHERE t.id = c.turnstile;
  END IF;
  IF NOT {is_current(schema)} THEN
    ALTER TABLE @schema@.client SET UNLOGGED,
      ADD IF NOT EXISTS ttl bigint NOT NULL DEFAULT 60000000, ADD IF NOT EXISTS missed bigint;
    EXECUTE $functions${_text("admission.sql")}{_text("turns.sql")}$functions$;
  END IF;
EXCEPTION WHEN insufficient_privilege OR lock_not_available OR object_not_in_prerequisite_state THEN
END $extension$""".replace("@schema@", f'"{schema}"')
