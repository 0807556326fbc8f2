"""A MongoDB replica set of three members."""

from pathlib import Path
from typing import Any, override

import pymongo

from ..servers.mongodb import MongoServer
from .deployment import CLIENT_TIMEOUT_S, DETECT_S, Ground, StormCluster, Write


class ReplicaSet(StormCluster[MongoServer]):
    """Three members that all keep data and vote."""

    def __init__(self, ground: Ground) -> None:
        super().__init__(ground)
        self.members = [self.own(MongoServer(self.new_folder(str(number)))) for number in range(3)]
        # With a timeout, PyMongo would repeat a write to a secondary without a pause until the timeout is over.
        self._direct = {member: self._client(f"{member.direct_url}&retryWrites=false", 2.0) for member in self.members}

    def _client(self, url: str, timeout_s: float) -> Any:
        client = pymongo.MongoClient[Any](url, timeoutMS=round(1000 * timeout_s), w="majority", connect=False)
        self.ground.stack.callback(client.close)
        return client

    def _command(self, member: MongoServer, *words: Any, **options: Any) -> Any:
        with pymongo.timeout(30):
            return self._direct[member].admin.command(*words, **options)

    def _role(self, member: MongoServer) -> str:
        told = self._direct[member].admin.command("isMaster")
        return "primary" if told["ismaster"] else "secondary" if told["secondary"] else ""

    @override
    def form(self) -> None:
        self.wait("the members to start", lambda: [self._role(member) for member in self.members])
        hosts = self.addresses(self.members, 0).split(",")
        members = [{"_id": number, "host": host} for number, host in enumerate(hosts)]
        settings = {"electionTimeoutMillis": round(1000 * DETECT_S), "heartbeatIntervalMillis": 500}
        self._command(self.members[0], "replSetInitiate", {"_id": "rs0", "members": members, "settings": settings})

    @override
    def url(self, offset: int) -> str:
        return f"mongodb://{self.addresses(self.members, offset)}/test?replicaSet=rs0"

    @override
    def version(self) -> str:
        return str(self._command(self.members[0], "buildInfo")["version"])

    @override
    def leads(self, member: MongoServer) -> bool:
        return self._role(member) == "primary"

    @override
    def is_whole(self) -> bool:
        return sorted(map(self._role, self.members)) == ["primary", "secondary", "secondary"]

    @override
    def data(self, member: MongoServer) -> list[Path]:
        return [member.folder / "data"]

    @override
    def direct_write(self, member: MongoServer) -> Write:
        return lambda: self._direct[member].test.probe.insert_one({})

    @override
    def client_write(self) -> Write:
        client = self._client(self.url(0), CLIENT_TIMEOUT_S)
        return lambda: client.test.probe.insert_one({})

    @override
    def hand_over(self) -> None:
        old = self.primary()
        self.wait("the primary to step down", lambda: not self.leads(old) or self._command(old, "replSetStepDown", 15))
        self.primary(other_than=old)
        self.settle()
