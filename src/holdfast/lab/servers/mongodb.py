"""Starts a local MongoDB server for tests."""

import itertools
import shutil
from pathlib import Path
from types import TracebackType
from typing import Any, override

import pymongo
from pymongo.errors import OperationFailure, PyMongoError

from .server import ServerProcess, find_program


class MongoServer(ServerProcess):
    """A MongoDB server for tests."""

    def __init__(self, folder: Path, replica_set: str = "rs0") -> None:
        super().__init__(folder)
        self.replica_set = replica_set
        self._numbers = itertools.count()
        self._client: Any = None

    @property
    def url(self) -> str:
        query = f"?replicaSet={self.replica_set}" if self.replica_set else ""
        return f"mongodb://127.0.0.1:{self.port}/test{query}"

    @property
    def direct_url(self) -> str:
        """A URL that makes clients connect only to the given address, without discovering other servers. A test can
        therefore replace the address with that of a proxy.
        """
        return f"mongodb://127.0.0.1:{self.port}/test?directConnection=true"

    def new_url(self) -> str:
        """Return a URL for connecting to this MongoDB test server. Each call names a new, unused MongoDB collection."""
        return f"{self.url}{'&' if self.replica_set else '?'}collection=holdfast-{next(self._numbers)}"

    @override
    def argv(self) -> list[str]:
        program = find_program("mongodb", "mongod", package="mongodb of conda-forge")
        (self.folder / "data").mkdir(exist_ok=True)
        options = ["--bind_ip", "127.0.0.1", "--port", str(self.port), "--dbpath", str(self.folder / "data")]
        small = ["--wiredTigerCacheSizeGB", "0.25", "--setParameter", "diagnosticDataCollectionEnabled=false"]
        replicas = ["--replSet", self.replica_set] if self.replica_set else []
        return [program, *options, "--nounixsocket", *small, *replicas]

    @override
    def move(self) -> None:
        """Prepare to try again after this test server failed to start. Delete its data, and choose another port in
        case the old one is taken.
        """
        super().move()
        shutil.rmtree(self.folder / "data", ignore_errors=True)
        self._forget_client()

    @override
    def answers(self) -> bool:
        if self._client is None:
            self._client = pymongo.MongoClient(
                "127.0.0.1", self.port, directConnection=True, serverSelectionTimeoutMS=2000
            )
        try:
            found = self._client.admin.command("hello")
            if self.replica_set and "setName" not in found:
                member = {"_id": 0, "host": f"127.0.0.1:{self.port}"}
                self._client.admin.command("replSetInitiate", {"_id": self.replica_set, "members": [member]})
            return bool(found["isWritablePrimary"])
        except OperationFailure:  # The replica set is still being initiated.
            return False
        except PyMongoError as error:
            raise ConnectionError(str(error)) from error

    def _forget_client(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None

    @override
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._forget_client()
        super().__exit__(kind, error, trace)
