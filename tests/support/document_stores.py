"""Fixtures with the servers of document stores. Their client libraries are imported only when they are used."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

import pytest

from holdfast.lab.servers import aws
from holdfast.lab.servers.consul import ConsulServer
from holdfast.lab.servers.dynamodb import DynamoServer
from holdfast.lab.servers.s3 import S3Server

# These are the only settings of AWS that tests and their processes have.
for name in [name for name in os.environ if name.startswith("AWS_")]:
    del os.environ[name]
os.environ.update(aws.ENVIRONMENT)


@pytest.fixture(scope="session")
def mongodb_session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """One server for all tests of a worker process that do it no harm; use `mongodb_url`."""
    servers = pytest.importorskip("holdfast.lab.servers.mongodb")
    with servers.MongoServer(tmp_path_factory.mktemp("mongodb")) as server:
        yield server


@pytest.fixture
def mongodb_url(mongodb_session: Any) -> str:
    """An empty collection of a MongoDB."""
    return str(mongodb_session.new_url())


@pytest.fixture(scope="session")
def dynamodb_session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DynamoServer]:
    """One server for all tests of a worker process that do it no harm; use `dynamodb_url`."""
    with DynamoServer(tmp_path_factory.mktemp("dynamodb")) as server:
        yield server


@pytest.fixture
def dynamodb_url(dynamodb_session: DynamoServer) -> str:
    """A table that does not exist yet."""
    pytest.importorskip("boto3")
    return dynamodb_session.new_url()


@pytest.fixture(scope="session")
def minio_session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    """One server for all tests of a worker process that do it no harm; use `minio_url`."""
    with S3Server(tmp_path_factory.mktemp("minio")) as server:
        yield server


@pytest.fixture
def minio_url(minio_session: S3Server) -> str:
    """An empty folder of a bucket."""
    pytest.importorskip("boto3")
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
