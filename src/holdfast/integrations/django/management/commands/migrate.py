"""Replaces Django's ``migrate`` command with one that holds a distributed lock.

If several containers run ``migrate`` at start-up, only one of them migrates at a time.
"""

# pyright: reportUnknownMemberType=false
from importlib import import_module
from typing import Any

from .....errors import LeaseLost, Unavailable
from .....sync import Lease
from .....sync.lock import JobLock

_base: Any = import_module("django.core.management.base")
_db: Any = import_module("django.db")
_migrate: Any = import_module("django.core.management.commands.migrate")


class Command(_migrate.Command):  # type: ignore[misc]
    """Django's command ``migrate``, run by only one process at a time.

    If the lock is lost, the command fails before its next migration, and you can run it again. Meanwhile, another
    process may start the migration that is still running. PostgreSQL and SQLite commit only one of the two attempts. On
    MySQL, check the tables by hand.

    ``--plan`` and ``--check`` take no lock. Use ``--no-lock`` only if the engine is down and nobody else is migrating.
    """

    _lease: Lease | None = None

    def add_arguments(self, parser: Any) -> None:
        super().add_arguments(parser)
        parser.add_argument(
            "--no-lock",
            action="store_true",
            help="Migrate without the lock. Use this only if the engine is down and no other process is migrating.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        if options["no_lock"] or options["plan"] or options["check_unapplied"]:
            super().handle(*args, **options)
            return
        try:
            with self._acquire(options["database"], options["verbosity"]) as self._lease:
                super().handle(*args, **options)
        except LeaseLost as lost:
            raise _base.CommandError(
                f"{lost}. Another process may be migrating this database now, so no further migration was "
                "begun: run migrate again to apply the remaining migrations."
            ) from lost
        except Unavailable as away:
            raise _base.CommandError(
                f"the server for the migration lock is unavailable: {away}. If no other process is migrating "
                "this database, use migrate --no-lock to run the migrations without the lock"
            ) from away

    def _acquire(self, database: str, verbosity: int) -> Lease:
        from ... import hf

        connection = _db.connections[database]
        # This try waits out a recovery delay, and so fails only if another process has the lock.
        name = f"django:migrate:{connection.settings_dict['NAME'] or database}"
        lock = JobLock.like(hf.lock(name, on_busy="skip"))
        lease = lock.try_acquire()
        if lease is None:
            if verbosity:
                self.stdout.write("Another process migrates this database: waiting until it is done.")
            lease = lock.acquire()
            # A firewall may have dropped the connection during the wait. Django opens a new one when needed.
            connection.close()
        return lease

    def migration_progress_callback(self, action: str, *args: Any, **options: Any) -> None:
        if self._lease is not None and action in ("apply_start", "unapply_start"):
            self._lease.ensure_held()
        super().migration_progress_callback(action, *args, **options)
