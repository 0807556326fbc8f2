"""Code shared by the DynamoDB and S3 engines. It creates boto3 clients with short timeouts, and converts their
errors to holdfast exceptions.
"""

from __future__ import annotations

import threading
from collections.abc import Collection, Mapping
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
from ...common.urls import StoreUrl
from ..store import Throttled
from .http_date import seconds_of

TIMEOUTS_S = (2, 8, 32)
"""The available timeouts for AWS requests, in seconds. boto3 sets a timeout per client and not per call, so each of
these timeouts gets its own boto3 client.
"""

CONNECTIONS = 16
"""Idle connections that each client keeps."""

ATTEMPTS = 3
"""The maximum number of attempts for a request when the server closes the connection without a reply."""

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
    """The boto3 clients for one AWS service, created on first use.

    boto3's own retries are turned off. Holdfast does the retrying, because it must know whether a failed
    request may have been executed.
    """

    def __init__(self, service: str, session: Any, settings: Mapping[str, str], s3: Mapping[str, str] | None = None):
        self._service = service
        self._session: Any = session
        self._settings = settings
        self._s3 = s3
        self._clients: dict[int, Any] = {}
        # A mutex is needed because boto3 sessions, unlike boto3 clients, are not thread-safe.
        self._mutex = threading.RLock()

    def call(self, method: str, timeout_s: float, **arguments: Any) -> Any:
        """Call ``method`` of the boto3 client, and return the reply.

        Servers close idle connections, so the call is retried after a `ConnectionClosedError`. If the retry of a read
        fails, the retry's own error is raised. If the retry of a write fails, `ConnectionClosedError` is raised
        instead. That tells the caller that the first attempt may have been executed.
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
                    # MinIO closes the connection without warning after a failed conditional
                    # request, so do not reuse it.
                    client.close()
                if broken is None or method in READS:
                    raise
                break
        assert broken is not None
        raise broken

    def get(self, timeout_s: float) -> Any:
        """Return a cached or new boto3 client whose calls time out after about ``timeout_s`` seconds at most."""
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
            # Servers from other vendors do not support the newer checksums that AWS has introduced, so use checksums
            # only where they are required.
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
        """Discard the cached boto3 clients, so that new ones are created when they are next needed."""
        self._clients = {}


def _send_at_once(request: Any, **_: Any) -> None:
    """Remove the ``Expect: 100-continue`` header from a boto3 request, so that its body is sent at once.

    The header is meant for large uploads. It costs a round trip, and some servers close the connection after it.
    """
    if "Expect" in request.headers:
        del request.headers["Expect"]


def converted(error: Exception, where: str, rights: str, writes: bool) -> HoldfastError:
    """Convert the boto3 exception ``error`` to a holdfast exception, and return it.

    ``rights`` names the permissions that holdfast needs, for the message if access was denied. ``writes`` says whether
    the failed request was a write.
    """
    response: dict[str, Any] = getattr(error, "response", None) or {}
    text = f"{where}: {response.get('Error', {}).get('Message') or error}"
    if isinstance(error, ClientError):
        code, status = code_of(error), response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0)
        if code in THROTTLED or status == 429:
            return Throttled(text, 1.0 if code == "SlowDown" else 0.2)
        if code in REFUSED:
            return Misuse(
                f"{text}; AWS refused the request, so check the credentials and permissions: holdfast needs {rights}"
            )
        if code.startswith("ExpiredToken"):  # a retry may succeed once the application refreshes its credentials
            return Unavailable(text)
        if 400 <= status < 500:
            return HoldfastError(text)
        return OutcomeUnknown(text) if writes else Unavailable(text)
    if isinstance(error, (EndpointConnectionError, ConnectTimeoutError, ProxyConnectionError)):
        return Unavailable(text)
    if isinstance(error, HTTPClientError):
        return OutcomeUnknown(text) if writes else Unavailable(text)
    return Misuse(
        f"{text}: check that boto3 has a valid region and credentials. They come from the URL's options, the "
        "AWS_* environment variables or ~/.aws"
    )


def code_of(error: Exception) -> str:
    """Return the code by which AWS names an error."""
    response: dict[str, Any] = getattr(error, "response", None) or {}
    return str(response.get("Error", {}).get("Code", ""))


def time_of(reply: Mapping[str, Any]) -> float | None:
    """Return the server's time when it sent a reply."""
    return seconds_of(reply.get("ResponseMetadata", {}).get("HTTPHeaders", {}).get("date"))


ERRORS = (BotoCoreError, ClientError)


def parse(url: str, options: Collection[str]) -> StoreUrl:
    """Decode the URL of DynamoDB or S3."""
    if "@" in url.partition("?")[0]:
        raise Misuse(
            f"a {url.partition(':')[0]}:// URL must not contain a password or user name, so remove them: boto3 takes "
            "the credentials from environment variables, from ~/.aws, or from the machine's IAM role"
        )
    parts = StoreUrl(url, options)
    if not (endpoint := parts.options.get("endpoint", "http://")).startswith(("http://", "https://")):
        raise Misuse(f"endpoint= must be a URL like http://127.0.0.1:9000, not {shown(endpoint)}")
    return parts
