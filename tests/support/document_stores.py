"""Fixtures with the servers of document stores. Their client libraries are imported only when they are used."""

import functools
import os
from collections.abc import Iterator
from typing import Any

import pytest

from holdfast.lab.servers import aws
from holdfast.lab.servers.consul import ConsulServer
from holdfast.lab.servers.dynamodb import DynamoServer
from holdfast.lab.servers.s3 import S3Server
from tests.support.shared_servers import SharedServers

# These are the only settings of AWS that tests and their processes have.
for name in [name for name in os.environ if name.startswith("AWS_")]:
    del os.environ[name]
os.environ.update(aws.ENVIRONMENT)


@pytest.fixture(scope="module")
def mongodb_session(shared_servers: SharedServers) -> Iterator[Any]:
    """One server for all tests of a worker process that do it no harm; use `mongodb_url`."""
    servers = pytest.importorskip("holdfast.lab.servers.mongodb")
    yield from shared_servers.lend("mongodb", servers.MongoServer)


@pytest.fixture
def mongodb_url(mongodb_session: Any) -> str:
    """An empty collection of a MongoDB."""
    return str(mongodb_session.new_url())


@pytest.fixture
def shared_aws_models(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let boto3's sessions share the descriptions of AWS's services. Each would read them for a tenth of a second."""
    pytest.importorskip("boto3")
    monkeypatch.setattr("botocore.session.create_loader", _loader_of_aws_models)


@functools.cache
def _loader_of_aws_models(search_path: str | None = None) -> Any:
    from botocore.loaders import create_loader

    return create_loader(search_path)


@pytest.fixture(scope="session")
def dynamodb_session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DynamoServer]:
    """One server for all tests of a worker process that do it no harm; use `dynamodb_url`."""
    with DynamoServer(tmp_path_factory.mktemp("dynamodb")) as server:
        yield server


@pytest.fixture
def dynamodb_url(dynamodb_session: DynamoServer, shared_aws_models: None) -> str:
    """A table that does not exist yet."""
    return dynamodb_session.new_url()


@pytest.fixture(scope="session")
def minio_session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    """One server for all tests of a worker process that do it no harm; use `minio_url`."""
    with S3Server(tmp_path_factory.mktemp("minio")) as server:
        yield server


@pytest.fixture
def minio_url(minio_session: S3Server, shared_aws_models: None) -> str:
    """An empty folder of a bucket."""
    return minio_session.new_url()


@pytest.fixture(scope="session")
def consul_session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsulServer]:
    """One agent for all tests of a worker process that do it no harm; use `consul_url`."""
    with ConsulServer(tmp_path_factory.mktemp("consul")) as server:
        yield server


@pytest.fixture
def consul_url(consul_session: ConsulServer) -> str:
    """An empty folder of a Consul."""
    return consul_session.new_url()
