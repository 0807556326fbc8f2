"""Kinds of work for the tests of the soak test. Some leak on purpose. Worker processes import this module."""

import os
import sqlite3

from bench.soak.work import AsyncNames, Cancellations, Clients, Held, Names, Timeouts, Work


class Several(Work):
    """All that a soak does but holding many locks, in one process. Costly operations are done less often."""

    names = True
    gives_up = True

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.works = {Names(url): 1, AsyncNames(url): 1, Cancellations(url): 2, Timeouts(url): 3, Clients(url): 15}

    def do(self, numbers: range) -> None:
        for work, share in self.works.items():
            work.do(numbers[::share])

    def lost(self) -> int:
        return sum(work.lost() for work in self.works)

    def close(self) -> None:
        for work in self.works:
            work.close()


class KeepsNames(Names):
    """Remembers each name for ever."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.seen: set[str] = set()

    def do(self, numbers: range) -> None:
        super().do(numbers)
        self.seen.update(f"order:{number}" for number in numbers)


class KeepsFiles(Work):
    """Closes no file that it opens."""

    def do(self, numbers: range) -> None:
        for _ in numbers:
            os.open(os.devnull, os.O_RDONLY)


class AsksSqlite(Work):
    """Runs one statement on each of its connections to SQLite, and keeps no cursor."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.connections = [sqlite3.connect(":memory:") for _ in range(6)]

    def do(self, numbers: range) -> None:
        self.ask(numbers)

    def ask(self, numbers: range) -> list[sqlite3.Cursor]:
        return [connection.execute("SELECT 1 WHERE 0") for _ in numbers for connection in self.connections]


class KeepsCursors(AsksSqlite):
    """Keeps each cursor for ever."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.cursors: list[sqlite3.Cursor] = []

    def do(self, numbers: range) -> None:
        self.cursors += self.ask(numbers)


class Forgets(Held):
    """Holds one lock less than it was told to."""

    def do(self, numbers: range) -> None:
        super().do(numbers)
        if 0 in numbers:
            self.leases[0].release()


class Breaks(Work):
    """Cannot do its work."""

    def do(self, numbers: range) -> None:
        print(1 / 0)
