"""The previous release does not know the mark of a run of `once` that waits for a commit, and is not misled by it."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

import holdfast
from holdfast._runtime.threads import drive
from holdfast.core.once.found_sessions import is_awaiting_commit
from holdfast.errors import AcquireTimeout
from holdfast.lab.servers import eventually
from tests.releases.test_releases import PATIENCE_S, TTL_S, Start, beside
from tests.releases.test_releases import hf as hf
from tests.releases.test_releases import start as start
from tests.releases.test_releases import url as url
from tests.support.releases import PREVIOUS

pytestmark = [pytest.mark.live, pytest.mark.quick_on("redis")]

DUPLICATE = "hf.once('order', timeout_s={}).call(lambda: 'second')"


@pytest.fixture
def session(tmp_path: Path) -> Iterator[Session]:
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    with engine.begin() as connection:
        connection.execute(text("CREATE TABLE orders (id int)"))
    with Session(engine) as session:
        yield session
    engine.dispose()


@beside([PREVIOUS], ("redis", "postgres", "sqlite"))
@pytest.mark.parametrize(("end", "result"), [(Session.commit, "first"), (Session.rollback, "second")])
def test_a_duplicate_of_the_previous_release_waits_for_the_end_of_the_transaction(
    release: str, start: Start, hf: holdfast.Client, session: Session, end: Callable[[Session], None], result: str
) -> None:
    def order() -> str:
        session.execute(text("INSERT INTO orders VALUES (1)"))
        return "first"

    older = start(release)
    assert hf.once("order", ttl_s=TTL_S).call(order) == "first"
    eventually(lambda: drive(is_awaiting_commit(hf.session, "order")), PATIENCE_S)
    with pytest.raises(AcquireTimeout):
        older.do("evaluate", DUPLICATE.format(0))
    end(session)
    assert older.do("evaluate", DUPLICATE.format(PATIENCE_S)) == result
    assert hf.once("order").call(pytest.fail) == result
