"""Tells an ORM session which fencing tokens were stored directly on the connections of its transaction."""

from weakref import WeakValueDictionary

# By the id of the driver's connection, since some drivers allow no weak reference.
_watchers: WeakValueDictionary[int, StoredTokens] = WeakValueDictionary()


class StoredTokens:
    """The last token that was stored in each table."""

    def __init__(self) -> None:
        self.by_table: dict[str, int] = {}
        """By the table's name in lower case, without its schema."""

    def watch(self, driver_connection: object) -> None:
        """Receive the tokens of a connection, until another transaction watches it."""
        _watchers[id(driver_connection)] = self


def note_token(driver_connection: object, table: str, token: int) -> None:
    """Note a token for the transaction that watches the connection, if there is one."""
    if (watcher := _watchers.get(id(driver_connection))) is not None:
        watcher.by_table[table.rpartition(".")[2].strip('"').lower()] = token
