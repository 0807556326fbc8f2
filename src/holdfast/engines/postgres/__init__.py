"""The PostgreSQL engine, which keeps locks and stored values in one schema of a database."""

from .target import Postgres as Postgres
