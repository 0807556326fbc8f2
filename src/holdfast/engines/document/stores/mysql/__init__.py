"""MySQL and MariaDB as a backend."""

from .store import MySqlStore as MySqlStore
