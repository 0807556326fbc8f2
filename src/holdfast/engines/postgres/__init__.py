"""The PostgreSQL engine, which keeps turnstiles and cells in one schema of a database."""

from .target import Postgres as Postgres
