"""What DynamoDB and S3 share: boto3 clients with short timeouts, and what their replies mean."""

import contextlib
import re
import threading
from collections.abc import Callable, Collection, Mapping
from contextvars import copy_context
from typing import Any
from urllib.parse import urlsplit

import boto3  # pyright: ignore[reportMissingTypeStubs]
from botocore import UNSIGNED  # pyright: ignore[reportMissingTypeStubs]
from botocore import exceptions as boto  # pyright: ignore[reportMissingTypeStubs]
from botocore.config import Config  # pyright: ignore[reportMissingTypeStubs]
from botocore.credentials import RefreshableCredentials  # pyright: ignore[reportMissingTypeStubs]
from botocore.parsers import ResponseParserError  # pyright: ignore[reportMissingTypeStubs]
from urllib3.exceptions import HTTPError

from ...._printable import printable
from ...._transport.tls import reason
from ...._transport.urls import BackendUrl
from ...._util.clock import monotonic
from ...._util.wrappers import unwrapped
from ....errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, shown
from ...common.facts import ServerAccess
from ...common.own_thread import Overdue, in_own_thread
from ..store import Throttled
from . import aws_dialing
from .http_date import pause_of, seconds_of

TIMEOUTS_S = (2, 4, 8, 16, 32)
"""boto3 has a timeout for each client and not for each call, so each of these gets a client."""

LEAST_CONNECT_S = 0.25

CONNECTIONS = 16
"""Idle connections that each client keeps."""

ATTEMPTS = 3
"""How often a request is sent if the server closes the connection without a reply."""

READS = ("get_item", "query", "get_object", "list_objects_v2")

CONDITION_FAILED = ("ConditionalCheckFailedException", "PreconditionFailed", "412", "304")
"""Older releases of MinIO answer 304."""

PASSING = (
    "BadDigest", "BandwidthLimitExceeded", "ConditionalRequestConflict", "IDPCommunicationError",
    "LimitExceededException", "OperationAborted", "PriorRequestNotComplete", "ProvisionedThroughputExceededException",
    "ReplicatedWriteConflictException", "RequestLimitExceeded", "RequestTimeout", "SlowDown", "TooManyRequests",
    "TooManyRequestsException", "TransactionConflictException", "TransactionInProgressException",
)  # fmt: skip
"""The codes, besides those of throttling, for a request that was not executed and may succeed later."""

REFUSED = (
    "AccessDenied", "AccessDeniedException", "IncompleteSignature", "InvalidAccessKeyId", "InvalidClientTokenId",
    "InvalidSignatureException", "MissingAuthenticationTokenException", "SignatureDoesNotMatch",
    "UnrecognizedClientException",
)  # fmt: skip

NOT_SENT = (boto.EndpointConnectionError, boto.ConnectTimeoutError, boto.ProxyConnectionError)

NO_CREDENTIALS_YET = (boto.CredentialRetrievalError, boto.MetadataRetrievalError, RuntimeError)
"""botocore raises `RuntimeError` if refreshed credentials have expired too."""

BROKEN = (
    boto.ConnectionError, boto.HTTPClientError, boto.IncompleteReadError, boto.ChecksumError, HTTPError,
    ResponseParserError, UnicodeError, AttributeError,
)  # fmt: skip
"""A reply was lost or is unreadable. botocore's parsers raise the last three for what a proxy may send."""

ERRORS = (boto.BotoCoreError, boto.ClientError, *NO_CREDENTIALS_YET, *BROKEN)

AWS_DOMAINS = (".amazonaws.com", ".amazonaws.com.cn", ".api.aws")

_ENDPOINT = re.compile(r"https?://(\[[\w:.%]*:[\w:.%]*\][^][]*|[^][]+)")


class RefusalError(Exception):
    """A refusal by the service, with a code that the caller has expected."""

    def __init__(self, code: str, reply: Mapping[str, Any]) -> None:
        super().__init__(code)
        self.code = code
        self.reply = reply


class AwsClients:
    """The boto3 clients for one service, created on first use.

    Their own retries are off, because holdfast must know whether a failed request may have been executed. ``rights``
    names the permissions that holdfast needs. ``is_own`` tells a success of the service from what a proxy may send.

    The attributes ``where`` and ``access`` describe the endpoint in use, even if boto3's own settings have chosen it.
    """

    def __init__(
        self,
        service: str,
        session: Any,
        settings: Mapping[str, str],
        where: str,
        rights: str,
        is_own: Callable[[Mapping[str, Any]], bool],
    ) -> None:
        self._service = service
        self._given: Any = unwrapped(session, "client")
        self._session: Any = self._given
        self._settings = settings
        self._rights = rights
        self._is_own = is_own
        self._clients: dict[int, Any] = {}
        self._paused_until = 0.0
        self._has_worked = False
        self._credentials: Any = None
        self._signing_session: Any = None  # the one that `_credentials` are from
        self._mutex = threading.RLock()  # boto3's sessions, unlike its clients, are not thread-safe
        endpoint = settings.get("endpoint") or self._endpoint_of_boto3()
        parts = urlsplit(endpoint)
        self.host = parts.hostname or where
        has_tls = parts.scheme != "http"
        self.access = ServerAccess((self.host,), login=True, encrypted=has_tls, verified=has_tls)
        self.where = f"{where} at {printable(endpoint)}" if endpoint and "endpoint" not in settings else where

    def _endpoint_of_boto3(self) -> str:
        """Return the endpoint that boto3 chooses, as by ``AWS_ENDPOINT_URL``, or "" if its settings are faulty."""
        # With these options, boto3 looks for no credentials and asks no metadata service, so nothing is sent.
        config = Config(signature_version=UNSIGNED, defaults_mode="legacy")
        try:
            client = self._client_with(config)
        except (*ERRORS, ValueError):  # the first call reports it
            self._session = self._given  # a session keeps the settings that it has read
            return ""
        with contextlib.closing(client):
            return str(client.meta.endpoint_url)

    def call(self, method: str, timeout_s: float, expected: Collection[str], **arguments: Any) -> Any:
        """Call a method of the boto3 client, and return the reply, with its ``Body`` as text.

        Raises `RefusalError` for the ``expected`` codes, and else the errors of a `DocumentStore`. A request is sent
        again if the connection was closed, as servers do with idle ones. A write then fails only as `OutcomeUnknown`.
        """
        if (left_s := self._paused_until - monotonic()) > 0:
            raise Throttled(f"{self.where} has asked for a pause, of which {left_s:.1f} s are left", left_s)
        context = copy_context()
        context.run(aws_dialing.connect_s.set, max(timeout_s, LEAST_CONNECT_S))

        def send() -> Any:
            return context.run(self._send, method, timeout_s, expected, arguments)

        credentials: Any = self._credentials
        if not (isinstance(self._credentials, RefreshableCredentials) and credentials.refresh_needed()):
            return send()
        # boto3 fetches new credentials within the call, and heeds none of our timeouts there. While that goes on, it
        # signs other calls with the old ones. The first login is not limited, since it may ask a person for a code.
        try:
            return in_own_thread(send, max(timeout_s, TIMEOUTS_S[0]))
        except Overdue:
            kind = Unavailable if method in READS else OutcomeUnknown
            raise kind(f"{self.where} did not answer in time, or boto3 is still fetching new credentials") from None

    def _send(self, method: str, timeout_s: float, expected: Collection[str], arguments: Mapping[str, Any]) -> Any:
        writes = method not in READS
        attempts = 0
        while True:
            attempts += 1
            client = None
            try:
                client = self.get(timeout_s)
                reply = getattr(client, method)(**arguments)
                if "Body" in reply:
                    reply["Body"] = reply["Body"].read().decode()
            except ERRORS as error:
                if isinstance(error, (boto.ReadTimeoutError, boto.ConnectionClosedError)):
                    self.close_idle()  # if a firewall has dropped them all, each would cost an attempt
                if isinstance(error, boto.ConnectionClosedError) and attempts < ATTEMPTS:
                    continue
                code = code_of(error)
                if client and code in CONDITION_FAILED and not self.host.endswith(AWS_DOMAINS):
                    client.close()  # MinIO closes this connection without a warning
                failure = self.converted(error, self._rights, writes)
                if writes and attempts > 1:  # an earlier attempt may have been executed
                    raise OutcomeUnknown(*failure.args) from error
                if code in expected:
                    raise RefusalError(code, _reply_in(error)) from error
                raise failure from error
            if not self._is_own(reply):
                raise self._outage(reply, writes)
            self._has_worked = True
            self._note_credentials()
            return reply

    def _note_credentials(self) -> None:
        """Ask each session once, after a success. One that has no credentials searches anew whenever it is asked."""
        session: Any = self._session
        if session is not self._signing_session:
            self._signing_session = session
            with contextlib.suppress(*ERRORS):  # a wrapper may offer nothing but `client`
                self._credentials = session and session.get_credentials()

    def close_idle(self) -> None:
        """Close the idle connections. A later call opens new ones."""
        for client in list(self._clients.values()):
            client.close()

    def get(self, timeout_s: float) -> Any:
        """Return a boto3 client whose calls time out after about ``timeout_s`` seconds at most."""
        wait_s = max((step_s for step_s in TIMEOUTS_S if step_s <= timeout_s), default=TIMEOUTS_S[0])
        client = self._clients.get(wait_s)
        if client is None:
            with self._mutex:
                client = self._clients.get(wait_s) or self._new(wait_s)
                self._clients[wait_s] = client
        return client

    def _new(self, wait_s: int) -> Any:
        config = Config(
            connect_timeout=wait_s,
            read_timeout=wait_s,
            retries={"total_max_attempts": 1, "mode": "legacy"},  # only this mode reports a wrong CRC of DynamoDB
            max_pool_connections=CONNECTIONS,
            user_agent_extra="holdfast",
            # Servers of other vendors lack AWS's newer checksums.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
            s3={"addressing_style": self._settings.get("addressing", "auto")},
        )
        client = self._client_with(config)
        client.meta.events.register("before-sign.s3.PutObject", _send_at_once)
        aws_dialing.install(client)
        return client

    def _client_with(self, config: Any) -> Any:
        if self._session is None:
            self._session = boto3.Session(profile_name=self._settings.get("profile"))
        return self._session.client(
            self._service,
            region_name=self._settings.get("region"),
            endpoint_url=self._settings.get("endpoint"),
            config=config,
        )

    def forget(self) -> None:
        """Discard the clients without closing their connections."""
        self._clients = {}

    def _look_again(self) -> None:
        """Have the next call look for credentials anew. A client keeps those that it found first, even none."""
        with self._mutex:
            clients = self._clients
            self._clients = {}
            self._session = self._given
        for client in clients.values():
            client.close()

    def _outage(self, reply: Mapping[str, Any], writes: bool) -> HoldfastError:
        """Return the error for a reply that is not the service's own, such as a proxy's."""
        text = (
            f"{self.where} did not answer itself; check the address, and any proxy in front of it: "
            f"HTTP status {_status(reply)}"
        )
        return OutcomeUnknown(text) if writes else Throttled(text, 0.5)

    def converted(self, error: Exception, rights: str, writes: bool) -> HoldfastError:
        """Return the error of a `DocumentStore` for one of `ERRORS`, and prepare for the next call."""
        reply = _reply_in(error)
        code = code_of(error)
        text = f"{self.where}: {reply.get('Error', {}).get('Message') or reason(_socket_error(error) or error)}"
        status = _status(reply)
        headers = headers_of(reply)
        if pause_s := pause_of(headers.get("retry-after", ""), headers.get("date")):
            self._paused_until = monotonic() + pause_s
        if code in PASSING or "Throttl" in code or status == 429:
            usual_pause_s = {"SlowDown": 1.0, "ConditionalRequestConflict": 0.05}.get(code, 0.2)
            return Throttled(text, pause_s or usual_pause_s)
        if isinstance(error, NOT_SENT + NO_CREDENTIALS_YET):
            return Unavailable(text)
        has_service_failed = bool(code) and (status >= 500 or code == "RequestTimeoutException")
        if isinstance(error, BROKEN) or has_service_failed:
            return OutcomeUnknown(text) if writes else Unavailable(text)
        if reply and not code:
            return self._outage(reply, writes)
        is_about_credentials = not reply or code in REFUSED or code.startswith("ExpiredToken")
        if not is_about_credentials:
            return HoldfastError(text)
        self._look_again()
        return self._credentials_error(error, text, rights)

    def _credentials_error(self, error: Exception, text: str, rights: str) -> HoldfastError:
        """Return the error for credentials that are missing, have expired, or lack the ``rights``."""
        if code_of(error) in REFUSED:
            return Misuse(
                f"{text}; AWS refused the request, so check the credentials and permissions: holdfast needs {rights}"
            )
        have_vanished = self._has_worked and isinstance(error, boto.NoCredentialsError)
        if _reply_in(error) or have_vanished:  # they are being replaced
            return Unavailable(text)
        return Misuse(
            f"{text}: check that boto3 has a valid region and credentials. They come from the URL's options, the "
            "AWS_* environment variables or ~/.aws"
        )


def _socket_error(error: Exception) -> str:
    """Return why no connection was made, which boto3's message leaves out, or "" for any other error."""
    of_urllib3 = error.__context__ if isinstance(error, boto.EndpointConnectionError) else None
    if of_urllib3 is None or of_urllib3.__cause__ is None:
        return ""
    return f"the server cannot be reached: {of_urllib3.__cause__}"


def _send_at_once(request: Any, **_: Any) -> None:
    """Remove ``Expect: 100-continue``. It costs a round trip, and some servers close the connection after it."""
    if "Expect" in request.headers:
        del request.headers["Expect"]


def _reply_in(error: Exception) -> dict[str, Any]:
    return getattr(error, "response", None) or {}


def _status(reply: Mapping[str, Any]) -> int:
    return int(reply.get("ResponseMetadata", {}).get("HTTPStatusCode", 0))


def headers_of(reply: Mapping[str, Any]) -> dict[str, str]:
    """Return the headers of a reply, with their names in lower case."""
    return dict(reply.get("ResponseMetadata", {}).get("HTTPHeaders", {}))


def check_whole(reply: Mapping[str, Any], where: str) -> None:
    """Raise `Unavailable` unless a reply without content is known to be complete.

    If the connection ends within the headers, Python's HTTP client returns what has arrived, with an empty body.
    """
    headers = headers_of(reply)
    if not headers.get("content-length", "").isdigit() and headers.get("transfer-encoding", "").lower() != "chunked":
        raise Unavailable(f"the reply of {where} was cut short")


def code_of(error: Exception) -> str:
    """Return the code by which the service names an error, or '' if the error is not the service's own."""
    reply = _reply_in(error)
    code = str(reply.get("Error", {}).get("Code") or "")
    # If the content has no code, botocore puts the HTTP status there.
    return "" if code.isdigit() and "x-amz-request-id" not in headers_of(reply) else code


def time_of(reply: Mapping[str, Any]) -> float | None:
    """Return the server's time when it sent a reply."""
    return seconds_of(headers_of(reply).get("date"))


def parse(url: str, options: Collection[str]) -> BackendUrl:
    """Decode the URL of DynamoDB or S3."""
    if "@" in url.partition("?")[0]:
        raise Misuse(
            f"a {url.partition(':')[0]}:// URL must not contain a password or user name, so remove them: boto3 takes "
            "the credentials from environment variables, from ~/.aws, or from the machine's IAM role"
        )
    parts = BackendUrl(url, options)
    if not _ENDPOINT.fullmatch(endpoint := parts.options.get("endpoint", "http://aws")):
        raise Misuse(f"endpoint= must be a URL like http://127.0.0.1:9000, not {shown(endpoint)}")
    return parts
