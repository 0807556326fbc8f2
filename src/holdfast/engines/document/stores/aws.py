"""What the stores on DynamoDB and S3 have in common: clients of boto3 with short timeouts, and their errors."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from typing import Any

import boto3  # pyright: ignore[reportMissingTypeStubs]
from botocore.config import Config  # pyright: ignore[reportMissingTypeStubs]
from botocore.exceptions import (  # pyright: ignore[reportMissingTypeStubs]
    BotoCoreError,
    ClientError,
    ConnectionClosedError,
    ConnectTimeoutError,
    EndpointConnectionError,
    HTTPClientError,
    ProxyConnectionError,
)

from ....errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, shown
from ...common.urls import parse_options
from ..store import Throttled

TIMEOUTS_S = (2, 8, 32)
"""How long the clients wait for a reply. boto3 takes no timeout for a single call, so there is one client for each."""

CONNECTIONS = 16
"""Idle connections that each client keeps."""

ATTEMPTS = 3
"""How often a request is sent at most if the server closes the connection without a reply."""

READS = ("get_item", "query", "get_object", "list_objects_v2")
"""The requests that change nothing."""

CONDITION_FAILED = ("ConditionalCheckFailedException", "PreconditionFailed", "412", "304")
"""The codes for a condition that does not hold. Older releases of MinIO answer 304."""

THROTTLED = (
    "ProvisionedThroughputExceededException", "RequestLimitExceeded", "SlowDown", "ThrottlingException",
    "ThrottledException", "Throttling", "TooManyRequests", "TooManyRequestsException",
)  # fmt: skip

REFUSED = (
    "AccessDenied", "AccessDeniedException", "IncompleteSignature", "InvalidAccessKeyId", "InvalidClientTokenId",
    "InvalidSignatureException", "MissingAuthenticationTokenException", "SignatureDoesNotMatch",
    "UnrecognizedClientException",
)  # fmt: skip


class AwsClients:
    """The boto3 clients of one service, which are made when they are used.

    boto3 itself sends nothing twice: holdfast repeats requests, and knows which may have been executed.
    """

    def __init__(self, service: str, session: Any, settings: Mapping[str, str], s3: Mapping[str, str] | None = None):
        self._service = service
        self._session: Any = session
        self._settings = settings
        self._s3 = s3
        self._clients: dict[int, Any] = {}
        self._mutex = threading.RLock()  # sessions are not thread-safe, clients are

    def call(self, method: str, timeout_s: float, **arguments: Any) -> Any:
        """Send a request, and return the reply.

        Servers close connections that were idle for some time. A request that meets such a connection is sent again. If
        that fails too, the first one may have been executed, so its error is raised.
        """
        client = self.get(timeout_s)
        broken: Exception | None = None
        for _ in range(ATTEMPTS):
            try:
                return getattr(client, method)(**arguments)
            except ConnectionClosedError as error:
                broken = error
            except ERRORS as error:
                if code_of(error) in CONDITION_FAILED and "endpoint" in self._settings:
                    client.close()  # MinIO is about to close the connection, and does not say so
                if broken is None or method in READS:
                    raise
                break
        assert broken is not None
        raise broken

    def get(self, timeout_s: float) -> Any:
        """Return a client whose calls take about ``timeout_s`` seconds at most."""
        wait_s = max((one for one in TIMEOUTS_S if one <= timeout_s), default=TIMEOUTS_S[0])
        client = self._clients.get(wait_s)
        if client is None:
            with self._mutex:
                client = self._clients.get(wait_s) or self._new(wait_s)
                self._clients[wait_s] = client
        return client

    def _new(self, wait_s: int) -> Any:
        if self._session is None:
            self._session = boto3.Session(profile_name=self._settings.get("profile"))
        config = Config(
            connect_timeout=wait_s,
            read_timeout=wait_s,
            retries={"total_max_attempts": 1},
            max_pool_connections=CONNECTIONS,
            user_agent_extra="holdfast",
            # Other makers' servers do not know the checksums that AWS has added.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
            s3=self._s3,
        )
        client = self._session.client(
            self._service,
            region_name=self._settings.get("region"),
            endpoint_url=self._settings.get("endpoint"),
            config=config,
        )
        client.meta.events.register("before-sign.s3.PutObject", _send_at_once)
        return client

    def forget(self) -> None:
        """Make new clients from now on."""
        self._clients = {}


def _send_at_once(request: Any, **_: Any) -> None:
    """Send an object without asking first whether the server wants it.

    The question is meant for large files. It takes a round trip, and some servers close the connection after it.
    """
    if "Expect" in request.headers:
        del request.headers["Expect"]


def converted(error: Exception, where: str, rights: str, writes: bool) -> HoldfastError:
    """Return the exception of holdfast for one of boto3. ``rights`` are the permissions that holdfast needs."""
    response: dict[str, Any] = getattr(error, "response", None) or {}
    text = f"{where}: {response.get('Error', {}).get('Message') or error}"
    if isinstance(error, ClientError):
        code, status = code_of(error), response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0)
        if code in THROTTLED or status == 429:
            return Throttled(text, 1.0 if code == "SlowDown" else 0.2)
        if code in REFUSED:
            return Misuse(f"{text}; holdfast needs {rights}")
        if code.startswith("ExpiredToken"):  # the program may get new credentials
            return Unavailable(text)
        if 400 <= status < 500:
            return HoldfastError(text)
        return OutcomeUnknown(text) if writes else Unavailable(text)
    if isinstance(error, (EndpointConnectionError, ConnectTimeoutError, ProxyConnectionError)):
        return Unavailable(text)
    if isinstance(error, HTTPClientError):
        return OutcomeUnknown(text) if writes else Unavailable(text)
    return Misuse(
        f"{text}: see the settings of boto3, which are its environment variables, ~/.aws and the URL's options"
    )


def code_of(error: Exception) -> str:
    """Return the code by which AWS names an error."""
    response: dict[str, Any] = getattr(error, "response", None) or {}
    return str(response.get("Error", {}).get("Code", ""))


ERRORS = (BotoCoreError, ClientError)


def parse(url: str, options: Mapping[str, str]) -> tuple[str, str, dict[str, str]]:
    """Return the host and the path of a URL, and its options. ``options`` has the known ones with an example each."""
    address, _, query = url.partition("?")
    scheme, _, rest = address.partition("://")
    if "@" in rest:
        raise Misuse(
            f"a {scheme}:// URL has no password: boto3 finds the credentials in environment variables, in ~/.aws, or "
            "by the role of the machine"
        )
    found = parse_options(query, may_be_empty=False)
    if unknown := sorted(set(found) - set(options)):
        raise Misuse(f"a {scheme}:// URL has no option {shown(unknown[0])}; known: {', '.join(options)}")
    if not found.get("endpoint", "http://").startswith(("http://", "https://")):
        raise Misuse(f"endpoint= is a URL like {options['endpoint']}, not {shown(found['endpoint'])}")
    host, _, path = rest.partition("/")
    return host, path.strip("/"), found
