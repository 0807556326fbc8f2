"""One MongoDB collection as a backend.

The URL is ``mongodb://user:password@host1,host2/database``, or ``mongodb+srv://``. holdfast needs MongoDB 4.4 or later,
the role ``readWrite``, and the extra ``mongodb``. The rules for [document stores](#document-stores) apply.

| option | default | meaning |
| --- | --- | --- |
| ``collection`` | ``holdfast`` | the collection for locks |
| ``database`` | the URL's path, else ``holdfast`` | the database, if its name needs percent-encoding |
| ``replicaSet``, ``authSource``, ``tls``, ``tlsCAFile`` | as in PyMongo | all of PyMongo's other options work too |

Writes and reads go by what a majority of the replica set has on disk, whatever your ``w``, so a failover loses no lock.
Do not use Amazon DocumentDB or Azure Cosmos DB. Neither is tested, and according to their documentation, DocumentDB
lacks retryable writes and Cosmos DB ignores holdfast's write concern.

- Use a ``ttl_s`` of 30 s, or lower ``electionTimeoutMillis``, because an election takes 10 s by default. Clients leave
  a hung primary after 4 s.
- If you pass a ``MongoClient``, set ``heartbeatFrequencyMS=2000``, ``connectTimeoutMS=2000`` and
  ``maxIdleTimeMS=50000``. Lower ``maxIdleTimeMS`` if your firewall drops idle connections sooner, because each dropped
  connection costs one attempt.
- Your ``pymongo.timeout()`` and any session that you have bound do not apply to holdfast's requests, so a lock is never
  part of your transaction.
- Concurrent calls open up to ``maxPoolSize`` connections, 100 by default. After a timeout, the client sends only two
  requests a second until one is answered.
- During a DNS outage, only open connections work. PyMongo tries a name's addresses one after another, so a silent first
  address can make calls fail.
- Each waiting process opens a change stream, and MongoDB checks every write against every stream. For hundreds of
  waiters, prefer Redis or PostgreSQL.
- Waiters poll four times a second if there is no replica set, if they lack the privilege ``changeStream``, or if
  ``maxPoolSize`` is below 4.
"""

import contextlib
import math
import re
import socket
import threading
import time
from collections.abc import Callable, Sequence
from contextvars import Context, copy_context
from datetime import UTC
from typing import Any, override

import pymongo
from pymongo.client_session import ClientSession
from pymongo.errors import (
    ConfigurationError,
    DuplicateKeyError,
    NetworkTimeout,
    OperationFailure,
    PyMongoError,
    ServerSelectionTimeoutError,
)
from pymongo.read_concern import ReadConcern
from pymongo.uri_parser import parse_uri
from pymongo.write_concern import WriteConcern

from ...._transport.credentials import Credentials
from ...._transport.gate import Gate
from ...._transport.names import unresolved
from ...._transport.urls import BackendUrl
from ...._util.clock import monotonic, timeout_until
from ...._util.contexts import BackgroundThread, try_start_thread
from ...._util.messages import get_logger
from ...._util.secret_url import SecretUrl
from ...._util.shortages import raise_if_shortage
from ...._util.wrappers import unwrapped
from ....errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, shown
from ...common.facts import ServerAccess
from ...common.own_thread import Overdue, in_own_thread
from ..cleaning import keep_s
from ..names import LAYOUT_KEY
from ..store import Document, DocumentWatch, Throttled
from ..tracers import call_without_new_trace
from .mongodb_watch import MongoWatch
from .server_store import ServerStore, version_of

log = get_logger("holdfast.mongodb")

SILENCE_MS = 20_000
"""The timeout of sockets. Even an idle change stream replies more often."""

DEFAULTS = {"heartbeatFrequencyMS": 2000, "connectTimeoutMS": 2000, "maxIdleTimeMS": 50_000}
"""Unless the URL has them. PyMongo ends the calls to a hung server after the sum of the first two, by default 30 s.

It keeps its pool after a timeout, so idle connections have to go before a firewall or a load balancer drops them.
"""

GRACE_S = 0.25
"""How long after a call's timeout PyMongo may take to report its own error, which says more."""

REFUSAL_S = 0.25
"""How long a call waits for servers that all refuse connections. PyMongo would wait for the whole timeout."""

CONNECT_S = 10.0
"""How long the opening of a connection in the background may take."""

CLOSE_S = 2.0
"""How long closing waits for PyMongo, which first tells the server."""

REFUSED = (13, 18, 8000)
"""The MongoDB error codes for a missing permission or a failed login."""

THROTTLED = 16500
"""Cosmos DB's code for too many requests."""

NO_COMMAND = (59, 115, 303)
"""The error codes for a command that the server lacks, as servers before 4.4.2 lack ``hello``."""


class MongoStore(ServerStore):
    """A backend that keeps holdfast's locks and values in one MongoDB collection.

    ``client`` is a `pymongo.MongoClient`, whose read and write settings are ignored, or a URL like
    ``mongodb://user:password@host1,host2/database?replicaSet=rs0&collection=holdfast``.
    """

    name = "mongodb"
    is_reentrant = True  # each call has a thread of its own
    most_bytes = 8 << 20  # stay well below MongoDB's limit of 16 MiB per document

    def __init__(self, client: Any, database: str = "holdfast", collection: str = "holdfast") -> None:
        self._url = ""
        self._credentials: Credentials[str] | None = None
        self._client: Any = None
        self._given_database: Any = None
        inner = unwrapped(client, "get_database")
        if isinstance(client, str):
            self._url, self._where, database, collection = _parse(client, database, collection)
            self._credentials = Credentials(client, lambda url: SecretUrl(_parse(url, database, collection)[0]))
            self.access = _access(self._url, self._where)
        elif not isinstance(inner, pymongo.MongoClient):
            raise Misuse(
                "MongoStore takes a pymongo.MongoClient or a URL, even in an asyncio program, not "
                f"{shown(type(client).__name__)}"
            )
        else:
            self._client = inner
            # A proxy may choose the database itself. A mere delegate has no `[]`.
            self._given_database = (client if isinstance(client, pymongo.MongoClient) else inner)[database]
            servers = inner.topology_description.server_descriptions()
            self._where = ",".join(sorted(f"{host}:{port}" for host, port in servers))
        self._names = database, collection
        self._identity = f"mongodb:{self._where}/{database}.{collection}"
        self._mutex = threading.RLock()
        self._is_closed = False
        self._open_gates()
        self._election_ids: set[Any] | None = None
        """What names the primary that is known to show all confirmed writes. None before the first read."""
        self._inherited: list[Any] = []
        """The clients from before a fork. Collecting them would close the parent's connections."""

    def _open_gates(self) -> None:
        refusal = "MongoDB has not answered the previous requests in time, so this one was not sent"
        # Reads go on while a server cannot write, so they say nothing about writes.
        self._reads = Gate(refusal)
        self._writes = Gate(refusal)
        self._may_be_down = True
        self._connecting = threading.Lock()
        self._connected_at = -math.inf  # when `_connect_slowly` last succeeded

    @override
    def read(self, key: str, timeout_s: float) -> Document | None:
        def find(documents: Any) -> Document | None:
            known_ids = self._election_ids
            found = documents.find_one({"_id": key})
            election_ids = _election_ids(documents.database.client)
            has_new_primary = known_ids is not None and known_ids != election_ids
            is_replica_set = None not in election_ids
            if has_new_primary and is_replica_set:
                # Until its own first write has a majority, a new primary may show less than the old one had confirmed.
                # That would look like a loss of data. A linearizable read waits for such a write.
                found = documents.with_options(read_concern=ReadConcern("linearizable")).find_one({"_id": key})
            self._election_ids = election_ids
            return None if found is None else Document(found["text"], found["version"])

        return self._call(find, timeout_s)

    @override
    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        new = version_of(text)
        fields: dict[str, Any] = {"version": new, "text": {"$literal": text}}
        if (kept_s := keep_s(key, text)) is not None:
            fields["expires"] = {"$add": ["$$NOW", round(1000 * kept_s)]}
        same = {"_id": key, "version": {"$exists": False} if version is None else version}

        def update(documents: Any) -> str | None:
            if key == LAYOUT_KEY:
                self._clean_up(documents)
            try:
                done = documents.update_one(same, [{"$set": fields}], upsert=version is None)
            except DuplicateKeyError:
                # This error can hide that the wait for a majority failed, so reads may not show the document yet.
                # An update that matches nothing waits again, and does report a failure.
                done = documents.update_one(same, [{"$set": fields}])
            return new if done.matched_count or done.upserted_id is not None else None

        return self._call(update, timeout_s, writes=True)

    @override
    def delete(self, key: str, version: Any, timeout_s: float) -> bool:
        same = {"_id": key, "version": version}
        return self._call(lambda documents: bool(documents.delete_one(same).deleted_count), timeout_s, writes=True)

    @override
    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        def find(documents: Any) -> Sequence[str]:
            range = {"$gt": after, "$gte": prefix, "$lt": f"{prefix}~"}
            return [found["_id"] for found in documents.find({"_id": range}, {"_id": 1}).sort("_id", 1).limit(1000)]

        return self._call(find, timeout_s)

    @override
    def rough_time(self, timeout_s: float) -> float | None:
        """Return the primary's time. It counts as rough, since any member of a replica set may become the primary."""
        told = self._call(_greet, timeout_s).get("localTime")
        return None if told is None else float(told.replace(tzinfo=UTC).timestamp())

    def _clean_up(self, documents: Any) -> None:
        """Create the TTL index by which MongoDB deletes old documents."""
        try:
            documents.create_index("expires", expireAfterSeconds=0)
        except OperationFailure as error:
            log.warning("could not create a TTL index, so MongoDB will not delete old documents: %s", error)

    @override
    def watch(self, report: Callable[[str, Document | None], None]) -> DocumentWatch:
        return MongoWatch(self._documents, report)

    def _call[T](self, work: Callable[[Any], T], timeout_s: float, *, writes: bool = False) -> T:
        """Return ``work(collection)``. It runs in a thread, since PyMongo looks names up without a timeout."""
        # A new call reopens a closed store. Its thread must not, since that may outlive the caller and `close`.
        self._is_closed = False
        began = monotonic()
        until = began + timeout_s
        context = _context_for_requests()
        try:
            return in_own_thread(lambda: context.run(self._attempt, work, began, until, writes), timeout_s + GRACE_S)
        except Overdue:
            self._timed_out(began, writes)
            kind = OutcomeUnknown if writes else Unavailable
            silence = f"MongoDB at {self._where} did not answer in time, or its name server did not"
            raise kind(self._why_unreachable() or silence) from None

    def _why_unreachable(self) -> str:
        """Return a message with what PyMongo's monitors have found, or "" if they reach a server or know nothing."""
        client = self._client
        if client is None or client.topology_description.has_known_servers:
            return ""
        servers = client.topology_description.server_descriptions().values()
        reasons = [_reason_of(server) for server in servers if server.error]
        return f"no connection to MongoDB: {'; '.join(reasons)}" if reasons else ""

    def _attempt[T](self, work: Callable[[Any], T], began: float, until: float, writes: bool) -> T:
        gate = self._writes if writes else self._reads
        used = SecretUrl(self._url)
        try:
            if self._may_be_down:
                self._fail_if_refused(min(began + REFUSAL_S, (began + until) / 2))
            with pymongo.timeout(gate.wait(timeout_until(until, monotonic()))):
                result = work(self._documents())
        except PyMongoError as error:
            if isinstance(error, NetworkTimeout):
                self._timed_out(began, writes)
            if (client := self._client) is not None and client.topology_description.has_known_servers:
                self.continuity.is_reached = True  # members answer, though none may be the primary
            failure = _converted(error, writes)
            if isinstance(error, ServerSelectionTimeoutError) and (why := self._why_unreachable()):
                self._may_be_down = True
                failure = Unavailable(why)
            if isinstance(failure, Misuse) and self._renew_login(used):
                # PyMongo repeats a write by itself, so the refusal may have come after the write was executed.
                kind = OutcomeUnknown if writes else Unavailable
                failure = kind("MongoDB has refused the login, and the next request uses the new one from the file")
            raise failure from error
        except (OSError, RuntimeError) as error:  # PyMongo starts its monitors and loads modules before it sends
            raise_if_shortage(error)
            raise
        gate.answered()
        return result

    def _fail_if_refused(self, until: float) -> None:
        """Wait for PyMongo's monitors to find a server. Raises `Unavailable` if all servers refuse at ``until``."""
        client = self._documents().database.client
        while not (topology := client.topology_description).has_known_servers:
            # PyMongo keeps only the text of a socket's error.
            errors = [str(server.error) for server in topology.server_descriptions().values()]
            is_refused = bool(errors) and all("refused" in error for error in errors)
            if is_refused and not self._connecting.locked():
                self._connect_in_background()  # the monitors look more often while something waits for a server
            if monotonic() >= until:
                if is_refused and (why := self._why_unreachable()):
                    raise Unavailable(why)
                return
            time.sleep(0.005)
        self._may_be_down = False

    def _timed_out(self, began: float, writes: bool) -> None:
        (self._writes if writes else self._reads).timed_out()
        if self._connected_at >= began:
            # `_connect_slowly` succeeded during this call. A second run would borrow the connection from the retry.
            return
        self._connect_in_background()

    def _connect_in_background(self) -> None:
        with contextlib.suppress(RuntimeError):  # no thread can be started while Python exits
            BackgroundThread(target=self._connect_slowly, name="holdfast-mongodb-connect", daemon=True).start()

    def _connect_slowly(self) -> None:
        """Leave a connection in PyMongo's pool. Its look-up and handshake may take longer than any one call has."""
        if not self._connecting.acquire(blocking=False):
            return
        try:
            with contextlib.suppress(PyMongoError, HoldfastError), pymongo.timeout(CONNECT_S):
                call_without_new_trace(lambda: self._documents().database.command("ping"))
                self._connected_at = monotonic()
        except (OSError, RuntimeError) as error:
            with contextlib.suppress(Unavailable):  # the next call reports a shortage itself
                raise_if_shortage(error)
                raise
        finally:
            self._connecting.release()

    def _renew_login(self, refused: str) -> bool:
        """Take a new login from the URL's file, and return whether there is one. It needs a new client."""
        if self._credentials is None or not self._credentials.refresh(refused):
            return False
        with self._mutex:
            is_first = self._url == refused
            self._url = self._credentials.current
            old = self._take_client() if is_first else None
        if old is not None and not try_start_thread(old.close, "holdfast-mongodb-close"):
            old.close()
        return True

    def _take_client(self) -> Any:
        client = self._client
        self._client = None
        return client

    def _documents(self) -> Any:
        """Return the collection, and connect first if necessary."""
        with self._mutex:
            if self._client is None:
                if self._is_closed:
                    raise Unavailable("the connections to MongoDB were closed")
                url = self._url.lower()
                unset: dict[str, Any] = {name: ms for name, ms in DEFAULTS.items() if f"{name.lower()}=" not in url}
                self._client = pymongo.MongoClient(self._url, socketTimeoutMS=SILENCE_MS, appname="holdfast", **unset)
            database, collection = self._names
            chosen = self._client[database] if self._url else self._given_database
            return chosen.get_collection(
                collection,
                read_preference=pymongo.ReadPreference.PRIMARY,
                read_concern=ReadConcern("majority"),
                write_concern=WriteConcern("majority", j=True),
            )

    @override
    def close(self) -> None:
        """Close the connections, unless they belong to the user's own client object."""
        context = _context_for_requests()
        with contextlib.suppress(Overdue):
            in_own_thread(lambda: context.run(self._close), CLOSE_S)

    def _close(self) -> None:
        with self._mutex:
            self._is_closed = True
            client = self._take_client() if self._url else None
        if client is not None:
            client.close()

    @override
    def abandon(self) -> None:
        self._open_gates()
        # The user's own client stays in use in the child, which PyMongo allows with a warning.
        if self._url and self._client is not None:
            self._inherited.append(self._take_client())


def _context_for_requests() -> Context:
    """Return the caller's context, which tracers need, without its `pymongo.timeout` and its bound session."""
    # The variables of `pymongo.timeout` are private. Entering one in an empty context shows which they are.
    of_timeout = Context()
    of_timeout.run(pymongo.timeout(1).__enter__)
    context = Context()
    for variable, value in copy_context().items():
        is_session = issubclass(type(value), ClientSession)  # `isinstance` would evaluate a lazy proxy
        if variable not in of_timeout and not is_session:
            context.run(variable.set, value)
    return context


def _greet(documents: Any) -> Any:
    try:
        return documents.database.command("hello")
    except OperationFailure as error:
        if error.code not in NO_COMMAND:
            raise
        return documents.database.command("isMaster")


def _election_ids(client: Any) -> set[Any]:
    """Return the election ids of the servers that take writes. A server that is in no replica set has None."""
    servers = client.topology_description.server_descriptions().values()
    return {server.election_id for server in servers if server.is_writable}


def _short_text(error: Exception) -> str:
    return re.split(r", Timeout:|, full error:| \(configured timeouts:", str(error))[0]


def _reason_of(server: Any) -> str:
    """Return why a server is not reached. PyMongo keeps only the text of the resolver's error."""
    host, port = server.address
    text = _short_text(server.error)
    look_up = re.search(rf":{port}: \[Errno (?:{socket.EAI_NONAME}|{socket.EAI_AGAIN})\] (.*)", text)
    return unresolved(host, look_up[1]) if look_up else text


def _converted(error: PyMongoError, writes: bool) -> HoldfastError:
    text = f"MongoDB: {_short_text(error)}"
    code = error.code if isinstance(error, OperationFailure) else None
    if code in REFUSED:
        return Misuse(
            f"{text}; holdfast needs the role readWrite on its MongoDB database, so grant that role to the "
            "database user"
        )
    if code == THROTTLED:
        asked = re.search(r"RetryAfterMs=(\d{1,5})", text)
        return Throttled(text, int(asked[1]) / 1000 if asked else 0.2)
    if not writes or isinstance(error, (ServerSelectionTimeoutError, ConfigurationError)):
        return Unavailable(text)
    return OutcomeUnknown(text)


def _parse(url: str, database: str, collection: str) -> tuple[str, str, str, str]:
    address, _, query = url.partition("?")
    options = [option for option in query.split("&") if option]
    # MongoDB allows several sets of tags. They do not matter, because all reads go to the primary.
    options = [option for option in options if not option.lower().startswith("readpreferencetags=")]
    address += "?"  # not by an f-string, which hides the password of a SecretUrl
    parts = BackendUrl(address + "&".join(options), None, may_be_empty=True)
    database = parts.literal_path("database") or database
    collection = parts.options.get("collection", collection)
    if not collection or collection.startswith("system.") or "$" in collection:
        raise Misuse(f"collection= must be the name of a collection, not {shown(collection)}")
    if set(database) & set(' ./\\$"'):
        raise Misuse(f"{shown(database)} is not the name of a database: write mongodb://host/DATABASE?collection=NAME")
    query = "&".join(option for option in options if not option.startswith(("collection=", "database=")))
    url = (address + query).rstrip("?")
    if not parts.server:
        raise Misuse("this mongodb:// URL names no host: write mongodb://host/database")
    if url.startswith("mongodb://"):
        # Parsing a mongodb+srv:// URL would need the network.
        try:
            parse_uri(url, warn=False)
        except (PyMongoError, ValueError) as error:
            why = (
                "in a password, the characters / ? # @ : % must be written as %2F %3F %23 %40 %3A %25"
                if "@" in url
                else str(error)
            )
            raise Misuse(f"this mongodb:// URL is not valid: {why}") from None
    return url, address[:-1].partition("://")[2].rpartition("@")[2].partition("/")[0], database, collection


def _access(url: str, where: str) -> ServerAccess:
    """Return what a URL says about login and TLS. ``where`` has its servers, separated by commas."""
    address, _, query = url.lower().partition("?")
    has_tls = address.startswith("mongodb+srv://") or "tls=true" in query or "ssl=true" in query
    is_checked = not any(option in query for option in ("tlsinsecure=true", "tlsallowinvalid"))
    hosts = tuple(re.sub(r":\d+$", "", server) for server in where.split(","))
    return ServerAccess(hosts, "@" in address or "authmechanism=" in query, has_tls, has_tls and is_checked)
