"""Servers that differ in how they read ``If-Match``, directory buckets, and endpoints that boto3 chooses."""

import hashlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast.engines.common.facts import ServerAccess
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.health import read_facts
from holdfast.errors import Misuse, Unsupported
from holdfast.lab.servers.aws import local_credentials
from holdfast.lab.servers.s3 import S3Server
from tests.engines.document.stores.test_aws_replies import Server, dynamodb, refusal, s3

REFUSED = refusal("s3", 412, "PreconditionFailed")


class Bucket(Server):
    """Keeps objects, and reads ``If-Match`` in one of several ways."""

    def __init__(self, dialect: str) -> None:
        super().__init__()
        self.dialect = dialect
        self.objects: dict[str, str] = {}
        self.refuses_next = False

    def answer(self, request: Any, **_: Any) -> Any:
        self.replies = [self.execute(request)]
        return super().answer(request)

    def execute(self, request: Any) -> Any:
        old = self.objects.get(request.url)
        if request.method == "GET":
            return refusal("s3", 404, "NoSuchKey") if old is None else (200, {"ETag": etag_of(old)}, old)
        assert "Content-MD5" in request.headers
        if self.refuses_next or ("If-None-Match" in request.headers and old is not None):
            self.refuses_next = False
            return REFUSED
        wanted = request.headers.get("If-Match", b"").decode()
        if wanted and not wanted.startswith('"'):
            if self.dialect == "rejects bare":
                return refusal("s3", 400, "InvalidArgument")
            if self.dialect == "ignores bare":
                wanted = ""
        compared = f'"{wanted}"' if self.dialect == "only bare" else wanted
        if wanted and (old is None or compared != etag_of(old)):
            return REFUSED
        text = self.objects[request.url] = request.body.read().decode()
        return 200, {"ETag": etag_of(text)}, ""


def etag_of(text: str) -> str:
    return f'"{hashlib.md5(text.encode()).hexdigest()}"'


@pytest.fixture(autouse=True)
def _credentials() -> Iterator[None]:
    with local_credentials():
        yield


@pytest.mark.parametrize("dialect", ["only bare", "only quoted", "ignores bare", "rejects bare"])
def test_locks_work_however_the_server_reads_if_match(dialect: str) -> None:
    bucket = Bucket(dialect)
    with holdfast.connect(bucket.store("s3")) as first, holdfast.connect(bucket.store("s3")) as second:
        with first.lock("job"):
            assert second.lock("job").try_acquire() is None
        with second.lock("job"):
            assert first.lock("job").try_acquire() is None


def test_a_client_finds_out_once_that_the_server_takes_no_quotes() -> None:
    bucket = Bucket("only bare")
    store = bucket.store("s3")
    first = store.write("key", "1", None, 30)
    assert store.write("key", "2", etag_of("other"), 30) is None
    second = store.write("key", "2", first, 30)
    bucket.requests.clear()
    assert store.write("key", "3", first, 30) is None
    assert store.write("key", "3", second, 30)
    assert len(bucket.requests) == 2
    assert list(bucket.objects.values()) == ["3"]


@pytest.mark.parametrize("dialect", ["only quoted", "ignores bare", "rejects bare"])
def test_a_race_does_not_make_a_client_drop_quotes_that_the_server_needs(dialect: str) -> None:
    bucket = Bucket(dialect)
    store = bucket.store("s3")
    empty = store.write("key", "", None, 30)
    bucket.refuses_next = True  # as if another client had created the document, and deleted it after the refusal
    assert store.write("key", "1", empty, 30) is None
    assert store.write("key", "1", empty, 30)
    assert store.write("key", "2", empty, 30) is None


@pytest.mark.parametrize("bucket", ["locks--use1-az4--x-s3", "locks--use1-az4--xa-s3"])
def test_a_directory_bucket_is_refused_by_that_name(bucket: str) -> None:
    with pytest.raises(Unsupported, match=r"is a directory bucket.*use a general purpose bucket"):
        s3.S3Store(f"s3://{bucket}/app?endpoint=http://127.0.0.1:1")


def test_the_server_is_quoted_on_what_it_does_not_implement() -> None:
    reply = (501, {}, "<Error><Code>NotImplemented</Code><Message>no such header</Message></Error>")
    with pytest.raises(Unsupported, match="it answered: no such header"):
        Server().store("s3", reply).write("key", "text", None, 30)


@pytest.mark.parametrize("source", ["AWS_ENDPOINT_URL", "variable of the service", "profile"])
@pytest.mark.parametrize("service", ["s3", "dynamodb"])
def test_an_endpoint_from_boto3s_settings_is_reported_and_leaves_the_identity_alone(
    service: str, source: str, tmp_path: Path
) -> None:
    endpoint = "http://127.0.0.1:1"
    (tmp_path / "config").write_text(f"[default]\nendpoint_url = {endpoint}\n")
    name, value = {
        "AWS_ENDPOINT_URL": (source, endpoint),
        "variable of the service": (f"AWS_ENDPOINT_URL_{service.upper()}", endpoint),
        "profile": ("AWS_CONFIG_FILE", str(tmp_path / "config")),
    }[source]
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(name, value)
        store = s3.S3Store("s3://bucket/app") if service == "s3" else dynamodb.DynamoStore("dynamodb://eu-west-1/app")
    assert store.access == ServerAccess(("127.0.0.1",), login=True, encrypted=False, verified=False)
    assert store.where.endswith(endpoint)
    assert store.identity == {"s3": "s3:S3/bucket/app/", "dynamodb": "dynamodb:DynamoDB in eu-west-1/app"}[service]


def test_r2_gets_its_limit_on_writes_if_boto3_names_the_endpoint() -> None:
    server = Server()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("AWS_ENDPOINT_URL", "https://account.r2.cloudflarestorage.com")
        store = s3.S3Store(server.session, "bucket")
    assert store.write_every_s == 1
    assert store.access.encrypted
    assert server.requests == []


def test_faulty_settings_of_boto3_are_reported_by_the_first_call() -> None:
    store = s3.S3Store("s3://bucket/app?profile=missing")
    with pytest.raises(Misuse, match="missing"):
        store.read("key", 30)


@pytest.mark.live
def test_the_doctor_learns_the_endpoint_that_is_in_use(minio_session: S3Server) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("AWS_ENDPOINT_URL", minio_session.endpoint)
        store = s3.S3Store(f"s3://{minio_session.bucket}/doctor?region=us-east-1&addressing=path")
        facts = read_facts(DocumentEngine(store), timeout_s=30, measure_s=0.01)
    assert facts.access is not None
    assert not facts.access.encrypted
    assert minio_session.endpoint in repr(facts.nodes)
