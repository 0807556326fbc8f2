"""What is particular to DynamoDB and S3: tables, conditions that are ignored, throttling, sessions, and wrong URLs."""

import contextlib
import threading
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest

import holdfast
from holdfast.errors import Misuse, OutcomeUnknown, Unsupported
from holdfast.lab.servers import eventually
from holdfast.lab.servers.dynamodb import DynamoServer
from holdfast.lab.servers.s3 import S3Server
from tests.support.waiting import hand_over

boto3 = pytest.importorskip("boto3")
dynamodb = pytest.importorskip("holdfast.engines.document.stores.dynamodb")
s3 = pytest.importorskip("holdfast.engines.document.stores.s3")

pytestmark = pytest.mark.live


class Body:
    """The content of a reply, for boto3."""

    def __init__(self, content: bytes) -> None:
        self.content = content

    def stream(self, **_: Any) -> Iterator[bytes]:
        yield self.content


def refuse(session: Any, service: str, method: str, status: int, code: str, times: int) -> list[str]:
    """Answer the first requests for a lock in place of the server, and return a list that gets a line for each."""
    from botocore.awsrequest import AWSResponse

    refused: list[str] = []

    xml = f"<Error><Code>{code}</Code><Message>no</Message></Error>"
    content = xml if service == "s3" else f'{{"__type":"x#{code}","message":"no"}}'

    def answer(request: Any, **_: Any) -> Any:
        if len(refused) < times and (service != "s3" or "/queue." in request.url):
            refused.append(request.url)
            return AWSResponse(request.url, status, {}, Body(content.encode()))
        return None

    session.events.register(f"before-send.{service}.{method}", answer)
    return refused


def test_a_waiting_client_gets_the_lock_though_nothing_wakes_it(dynamodb_url: str, minio_url: str) -> None:
    for url in (dynamodb_url, minio_url):
        hand_over(url)


def test_a_table_is_created_only_if_that_was_asked_for(dynamodb_session: DynamoServer) -> None:
    url = f"dynamodb://us-east-1/orders?endpoint={dynamodb_session.endpoint}"
    with holdfast.connect(url) as hf, pytest.raises(Misuse, match=r"create=true.*aws dynamodb create-table"):
        hf.lock("x").acquire()
    clients = [holdfast.connect(f"{url}&create=true") for _ in range(3)]
    leases: list[Any] = []
    threads = [threading.Thread(target=lambda hf=hf: leases.append(hf.lock("x").try_acquire())) for hf in clients]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(leases) == 3
    assert len([lease for lease in leases if lease]) == 1
    for hf in clients:
        hf.close()


def test_throttling_is_waited_out(dynamodb_session: DynamoServer, minio_session: S3Server) -> None:
    session = boto3.Session()
    store = dynamodb.DynamoStore(
        session, "throttled", region="us-east-1", endpoint=dynamodb_session.endpoint, create=True
    )
    refused = refuse(session, "dynamodb", "PutItem", 400, "ProvisionedThroughputExceededException", 3)
    with holdfast.connect(store, patience_s=60) as hf, hf.lock("x"):
        assert len(refused) == 3
    session = boto3.Session()
    bucket = s3.S3Store(session, minio_session.bucket, "throttled", region="us-east-1", endpoint=minio_session.endpoint)
    refused = refuse(session, "s3", "PutObject", 503, "SlowDown", 1)
    with holdfast.connect(bucket, patience_s=60) as hf, hf.lock("x"):
        assert len(refused) == 1


def test_a_conflict_of_two_writes_is_no_error(minio_session: S3Server) -> None:
    for status, code in ((409, "ConditionalRequestConflict"), (304, ""), (503, "ServiceUnavailable")):
        session = boto3.Session()
        folder = f"conflict-{status}"
        store = s3.S3Store(session, minio_session.bucket, folder, region="us-east-1", endpoint=minio_session.endpoint)
        refused = refuse(session, "s3", "PutObject", status, code, 1)
        with holdfast.connect(store, patience_s=60) as hf, hf.lock("x"):
            assert len(refused) == 1


def test_a_renewal_that_was_executed_and_answered_by_an_error_keeps_the_lease(dynamodb_session: DynamoServer) -> None:
    from botocore.awsrequest import AWSResponse

    session = boto3.Session()
    executed: list[int] = []

    def execute_and_fail(request: Any, **_: Any) -> Any:
        if b"lock-x" not in request.body or len(executed) >= 3:
            return None
        headers = {name: value for name, value in request.headers.items() if name != "Content-Length"}
        sent = urllib.request.Request(request.url, request.body, headers, method="POST")
        with urllib.request.urlopen(sent) as reply:
            executed.append(reply.status)
        return AWSResponse(request.url, 500, {}, Body(b'{"__type":"x#InternalServerError","message":"no"}'))

    store = dynamodb.DynamoStore(session, "errors", region="us-east-1", endpoint=dynamodb_session.endpoint, create=True)
    with holdfast.connect(store, patience_s=60) as hf:
        session.events.register("before-send.dynamodb.PutItem", execute_and_fail)
        with hf.lock("x", ttl_s=3) as lease:
            eventually(lambda: len(executed) == 3)
            assert lease.state == "HELD"


@pytest.mark.parametrize("ignored", ["If-None-Match", "If-Match"])
def test_a_store_that_ignores_a_condition_is_refused(minio_session: S3Server, ignored: str) -> None:
    session = boto3.Session()

    def ignore(request: Any, **_: Any) -> None:
        if ignored in request.headers:
            del request.headers[ignored]

    session.events.register("before-sign.s3.PutObject", ignore)
    store = s3.S3Store(session, minio_session.bucket, ignored, region="us-east-1", endpoint=minio_session.endpoint)
    with holdfast.connect(store) as hf, pytest.raises(Unsupported, match="ignores the condition"):
        hf.lock("x").acquire()


def test_a_write_is_not_called_undone_if_only_its_second_attempt_was_refused(minio_session: S3Server) -> None:
    from botocore.exceptions import ConnectionClosedError, EndpointConnectionError

    session, errors = boto3.Session(), [ConnectionClosedError, EndpointConnectionError]

    def die(request: Any, **_: Any) -> None:
        raise errors.pop(0)(endpoint_url=request.url)

    session.events.register("before-send.s3.PutObject", die)
    store = s3.S3Store(session, minio_session.bucket, "died", endpoint=minio_session.endpoint, addressing="path")
    with pytest.raises(OutcomeUnknown):
        store.write("key", "text", None, 30)
    assert errors == []


def test_a_bucket_with_object_lock_keeps_locks(minio_session: S3Server) -> None:
    client = boto3.Session().client("s3", endpoint_url=minio_session.endpoint)
    client.create_bucket(Bucket="retained", ObjectLockEnabledForBucket=True)
    rule = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
    client.put_object_lock_configuration(Bucket="retained", ObjectLockConfiguration=rule)
    client.close()
    session, checksums = boto3.Session(), list[bool]()
    # MinIO does without a checksum there, and AWS does not.
    session.events.register(
        "before-send.s3.PutObject", lambda request, **_: checksums.append("Content-MD5" in request.headers)
    )
    store = s3.S3Store(session, "retained", endpoint=minio_session.endpoint, addressing="path")
    with holdfast.connect(store) as hf, hf.lock("x") as lease:
        assert lease.is_held
    assert set(checksums) == {True}


def test_a_store_without_conditional_writes_is_refused(minio_session: S3Server) -> None:
    session = boto3.Session()
    refuse(session, "s3", "PutObject", 501, "NotImplemented", 1)
    store = s3.S3Store(session, minio_session.bucket, "plain", endpoint=minio_session.endpoint, addressing="path")
    with holdfast.connect(store) as hf, pytest.raises(Unsupported, match="does not support conditional writes"):
        hf.lock("x").acquire()


def test_a_deleted_document_is_an_empty_object_and_may_be_written_again(minio_url: str) -> None:
    """Many stores know no conditional deletion."""
    one, other = s3.S3Store(minio_url), s3.S3Store(minio_url)
    first = one.write("queue.a", "1", None, 5)
    assert not one.delete("queue.a", '"another"', 5)
    assert one.delete("queue.a", first, 5)
    assert one.read("queue.a", 5) is None
    assert one.list("queue.", "", 5) == []
    assert other.write("queue.a", "2", first, 5) is None
    assert other.write("queue.a", "2", None, 5) is None, "another client has to read it first"
    assert other.read("queue.a", 5) is None
    assert other.write("queue.a", "2", None, 5)
    assert one.write("queue.a", "3", None, 5) is None
    assert other.list("queue.", "", 5) == ["queue.a"]


def test_keys_of_all_partitions_are_listed_in_order(dynamodb_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dynamodb, "PAGE", 3)
    store = dynamodb.DynamoStore(dynamodb_url)
    keys = sorted(f"queue.main.{number}" for number in range(60))
    for key in (*keys, "cell.main.1", "queue.other.1"):
        assert store.write(key, "{}", None, 30)
    found: list[str] = []
    while page := store.list("queue.main.", found[-1] if found else "", 30):
        found += page
    assert found == keys


@pytest.mark.parametrize(
    ("url", "says"),
    [
        (
            "dynamodb://key:secret@eu-west-1/locks",
            "must not contain a password or user name, so remove them: boto3 takes the credentials",
        ),
        ("dynamodb://eu-west-1/a/b", "is not a valid DynamoDB table name"),
        ("dynamodb://eu-west-1/locks?create=1", "create= must be false or true"),
        ("dynamodb://eu-west-1/locks?endpoint=127.0.0.1:8000", "endpoint= must be a URL"),
        ("dynamodb://eu-west-1/locks?region=x", "has no option 'region'"),
        ("dynamodb://eu-west-1/locks?endpoint=http://[::1", "endpoint= must be a URL"),
        ("s3://locks?sse=AES256&kms_key=a", "sse= must be aws:kms or"),
        ("s3:///locks", "is not a valid S3 bucket name"),
        ("s3://Locks", "is not a valid S3 bucket name"),
        ("s3://locks?addressing=dns", "addressing= must be 'path'"),
    ],
)
def test_a_wrong_url_is_refused_with_what_would_be_right(url: str, says: str) -> None:
    with pytest.raises(Misuse, match=says) as refused:
        holdfast.connect(url)
    assert "secret@" not in str(refused.value)


def test_a_missing_bucket_or_key_is_no_outage(minio_session: S3Server, monkeypatch: pytest.MonkeyPatch) -> None:
    url = f"s3://missing?endpoint={minio_session.endpoint}&region=us-east-1"
    with holdfast.connect(url) as hf, pytest.raises(Misuse, match="has no bucket missing"):
        hf.lock("x").acquire()
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with holdfast.connect(minio_session.new_url()) as hf, pytest.raises(Misuse, match="needs s3:GetObject"):
        hf.lock("x").acquire()
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    with (
        holdfast.connect(minio_session.new_url()) as hf,
        pytest.raises(Misuse, match="check that boto3 has a valid region and credentials"),
    ):
        hf.lock("x").acquire()


def test_the_headers_and_body_of_a_write_leave_together(minio_session, monkeypatch):
    """MinIO blocks an object for 30 s if a client is cut off between them."""
    sent = []
    connections = pytest.importorskip("botocore.awsrequest").AWSConnection
    send = connections.send
    monkeypatch.setattr(connections, "send", lambda connection, data: (sent.append(data), send(connection, data)))
    with contextlib.closing(s3.S3Store(minio_session.new_url())) as store:
        store.write("key", "the body", None, 30)
        (request,) = sent
        assert request.startswith(b"PUT ")
        assert request.endswith(b"\r\n\r\nthe body")
        assert store.read("key", 30).text == "the body"
