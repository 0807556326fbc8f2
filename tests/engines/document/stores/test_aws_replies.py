"""What DynamoDB and S3 make of replies, also of those from a proxy. A hook of boto3 answers in place of a server."""

import io
import os
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from holdfast.engines.document.store import Throttled
from holdfast.errors import Misuse, OutcomeUnknown, Unavailable
from holdfast.lab.servers.aws import local_credentials

boto3 = pytest.importorskip("boto3")
failures = pytest.importorskip("botocore.exceptions")
AWSResponse = pytest.importorskip("botocore.awsrequest").AWSResponse
dynamodb = pytest.importorskip("holdfast.engines.document.stores.dynamodb")
s3 = pytest.importorskip("holdfast.engines.document.stores.s3")

ENDPOINT = "http://127.0.0.1:1"
HTML = {"Content-Type": "text/html"}
OF_DYNAMODB = {"Content-Type": "application/x-amz-json-1.0"}
CUT = None
"""The content of a reply whose connection was closed before the header with its length."""


class Body(io.BytesIO):
    def stream(self, **_: Any) -> Iterator[bytes]:
        yield self.read()


class Server:
    """Answers with ``replies`` in turn, and repeats the last one."""

    def __init__(self) -> None:
        self.session = boto3.Session(region_name="us-east-1")
        self.session.events.register("before-send", self.answer)
        self.replies: list[Any] = []
        self.requests: list[Any] = []

    def answer(self, request: Any, **_: Any) -> Any:
        self.requests.append(request)
        reply = self.replies.pop(0) if len(self.replies) > 1 else self.replies[0]
        if isinstance(reply, Exception):
            raise reply
        status, headers, content = reply
        headers = {name.lower(): value for name, value in headers.items()}
        if content is not CUT:
            headers.setdefault("content-length", str(len(content)))
        return AWSResponse(request.url, status, headers, Body((content or "").encode("latin-1")))

    def store(self, service: str, *replies: Any, **options: Any) -> Any:
        self.replies, self.requests = list(replies), []
        if service == "s3":
            return s3.S3Store(self.session, "bucket", endpoint=ENDPOINT, addressing="path", **options)
        return dynamodb.DynamoStore(self.session, endpoint=ENDPOINT, **options)


@pytest.fixture(scope="module")
def server() -> Server:
    with local_credentials():
        made = Server()
        made.session.get_credentials()
    return made


@pytest.fixture(autouse=True)
def _credentials() -> Iterator[None]:
    with local_credentials():
        yield


def refusal(service: str, status: int, code: str, **headers: str) -> tuple[int, dict[str, str], str]:
    content = f"<Error><Code>{code}</Code></Error>" if service == "s3" else f'{{"__type":"x#{code}"}}'
    return status, headers, content


@pytest.mark.parametrize("service", ["dynamodb", "s3"])
def test_a_proxys_reply_counts_as_an_outage_and_says_nothing_about_a_lock(server: Server, service: str) -> None:
    store = server.store(service)
    for reply in (
        (200, HTML | {"ETag": '"1"'}, "<html>Please log in</html>"),
        (200, {}, ""),
        (200, {"Content-Type": "application/json"}, '{"status":"ok"}'),
        (200, HTML, "caf\xe9"),
        (304, {}, ""),
        (400, {}, "[]"),
        (401, HTML, "<html><body>No</body></html>"),
        (403, HTML, "<html><hr>Forbidden</html>"),
        (404, {}, "default backend - 404"),
        (412, {}, ""),
        (501, {}, ""),
    ):
        server.replies = [reply]
        with pytest.raises(Unavailable):
            store.read("key", 30)
        with pytest.raises(Unavailable):
            store.list("", "", 30)
        with pytest.raises(Unavailable):
            store.rough_time(30)
        with pytest.raises(OutcomeUnknown):
            store.write("key", "text", None, 30)


@pytest.mark.parametrize("service", ["dynamodb", "s3"])
def test_a_reply_that_ends_within_its_headers_does_not_say_that_a_document_is_missing(
    server: Server, service: str
) -> None:
    """Python's HTTP client takes it for a whole reply without a body."""
    headers = {"ETag": "1", "x-amz-request-id": "1"} if service == "s3" else OF_DYNAMODB
    store = server.store(service, (200, headers, CUT), (200, headers, "" if service == "s3" else "{}"))
    with pytest.raises(Unavailable, match="cut short"):
        store.read("key", 30)
    assert store.read("key", 30) is None


def test_a_server_that_has_named_its_replies_must_go_on_doing_so(server: Server) -> None:
    store = server.store("s3", (200, {"ETag": "1", "x-amz-request-id": "1"}, "text"), (200, {"ETag": "2"}, ""))
    assert store.read("key", 30) == ("text", "1")
    with pytest.raises(Unavailable):
        store.read("key", 30)


@pytest.mark.parametrize("service", ["dynamodb", "s3"])
def test_what_boto3_would_retry_is_retried(server: Server, service: str) -> None:
    store = server.store(service)
    for code in ("RequestTimeout", "BadDigest", "ReplicatedWriteConflictException", "TransactionInProgressException"):
        server.replies = [refusal(service, 400, code)]
        with pytest.raises(Throttled):
            store.write("key", "text", None, 30)
    for reply in (
        refusal(service, 408, "RequestTimeoutException"),
        failures.SSLError(endpoint_url=ENDPOINT, error=ssl.SSLEOFError()),
        (200, OF_DYNAMODB | {"x-amz-crc32": "1"}, "{}"),
    ):
        server.replies = [reply]
        with pytest.raises(Unavailable):
            store.read("key", 30)
        with pytest.raises(OutcomeUnknown):
            store.write("key", "text", None, 30)


@pytest.mark.parametrize(("status", "kind"), [(429, Throttled), (503, OutcomeUnknown)])
def test_nothing_is_sent_during_a_pause_that_was_asked_for(server: Server, status: int, kind: type[Exception]) -> None:
    store = server.store("dynamodb", (status, {"Retry-After": "30"}, "busy"))
    with pytest.raises(kind):
        store.write("key", "text", None, 30)
    with pytest.raises(Throttled) as paused:
        store.read("key", 30)
    assert len(server.requests) == 1
    assert 1 < paused.value.pause_s <= 30


def test_a_table_that_is_created_and_still_not_found_is_asked_for_after_a_pause(server: Server) -> None:
    missing, active = refusal("dynamodb", 400, "ResourceNotFoundException"), '{"Table":{"TableStatus":"ACTIVE"}}'
    store = server.store("dynamodb", missing, *[(200, OF_DYNAMODB, active)] * 3, missing, create=True)
    with pytest.raises(Throttled):
        store.read("key", 30)


def test_a_listing_goes_on_after_a_page_without_keys(server: Server) -> None:
    def page(content: str) -> Any:
        return 200, {}, f"<ListBucketResult>{content}</ListBucketResult>"

    empty = page("<IsTruncated>true</IsTruncated><NextContinuationToken>on</NextContinuationToken>")
    last = page("<IsTruncated>false</IsTruncated><Contents><Key>holdfast/a</Key><Size>1</Size></Contents>")
    assert server.store("s3", empty, last).list("", "", 30) == ["a"]
    assert "continuation-token=on" in server.requests[1].url
    with pytest.raises(Unavailable):
        server.store("s3", empty).list("", "", 30)


@pytest.mark.parametrize(
    ("options", "headers"),
    [({}, []), ({"sse": "AES256"}, [b"AES256"]), ({"kms_key": "alias/a"}, [b"aws:kms", b"alias/a"])],
)
def test_writes_and_deletions_ask_for_encryption(server: Server, options: dict[str, str], headers: list[bytes]) -> None:
    store = server.store("s3", (200, {"ETag": "1"}, ""), **options)
    assert store.delete("key", store.write("key", "text", None, 30), 30)
    sent = [[value for name, value in one.headers.items() if "encryption" in name] for one in server.requests]
    assert sent == [headers, headers]


def test_credentials_that_come_late_or_replace_expired_ones_are_found(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def new_session(make: Any = boto3.Session, **options: Any) -> Any:
        session = make(**options)
        session.events.register("before-send", server.answer)
        return session

    def provide(key: str) -> None:
        file.write_text(f"[default]\naws_access_key_id={key}\naws_secret_access_key=dummy\n")

    monkeypatch.setattr(boto3, "Session", new_session)
    file = tmp_path / "credentials"
    del os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"]  # the fixture restores all three
    os.environ["AWS_SHARED_CREDENTIALS_FILE"] = str(file)
    store = dynamodb.DynamoStore(f"dynamodb://us-east-1/locks?endpoint={ENDPOINT}")
    server.replies = [refusal("dynamodb", 400, "ExpiredTokenException"), (200, OF_DYNAMODB, "{}")]
    with pytest.raises(Misuse, match="credentials"):
        store.read("key", 30)
    provide("old")
    with pytest.raises(Unavailable):
        store.read("key", 30)
    provide("new")
    assert store.read("key", 30) is None
    assert b"Credential=new/" in server.requests[-1].headers["Authorization"]
    server.replies = [refusal("dynamodb", 400, "ExpiredTokenException")]
    file.unlink()
    for says in ("ExpiredToken", "Unable to locate credentials"):
        with pytest.raises(Unavailable, match=says):
            store.read("key", 30)
