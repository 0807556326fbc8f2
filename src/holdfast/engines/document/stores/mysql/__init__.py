"""MySQL and MariaDB as a store of documents."""

from .store import MySqlStore as MySqlStore
