"""Free locks on a MySQL or MariaDB server whose commits wait for the disk, as they do by default."""

from __future__ import annotations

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
