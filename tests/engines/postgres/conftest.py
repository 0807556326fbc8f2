"""The schema in which tests call the SQL functions directly."""

from collections.abc import Iterator

import pytest

from holdfast.lab.servers.postgres import PostgresServer
from tests.support.postgres_functions import Database

pytest.register_assert_rewrite("tests.support.postgres_turnstiles")


@pytest.fixture(scope="module")
def installed(postgres_session: PostgresServer) -> Iterator[Database]:
    database = Database(postgres_session.url)
    yield database
    database.close()


@pytest.fixture
def database(installed: Database) -> Database:
    installed.reset()
    return installed
