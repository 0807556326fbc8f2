"""The lock implementations that `python -m bench locks` compares on a MySQL or MariaDB server that flushes each commit
to disk, as is the default.

Only uncontended locks are measured.
"""

from . import mysql

ENGINE = mysql.ENGINE._replace(
    name="mysql_disk",
    title="MySQL, with the disk",
    counter=None,
    serve=mysql.serve(waits_for_disk=True),
    peers=tuple(
        mysql.ENGINE.peer(name)._replace(use="pair") for name in ("floor", "holdfast", "holdfast.aio", "GET_LOCK")
    ),
    floor_note="two bare `UPDATE`s of one row by PyMySQL",
)
