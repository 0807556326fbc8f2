"""A background job that returns is done, unless a refusal of its token has shown it a loss."""

import contextlib
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from sqlalchemy import create_engine, update
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import holdfast
from holdfast import StaleToken, fence
from holdfast._runtime.threads import drive
from holdfast._util.pauses import GrowingPause
from holdfast.core import leader_job
from holdfast.integrations.sqlalchemy import Fenced, execute_fenced

pytestmark = pytest.mark.live


class Base(DeclarativeBase):
    pass


class Report(Fenced, Base):
    __tablename__ = "reports"
    id: Mapped[int] = mapped_column(primary_key=True)
    text: Mapped[str] = mapped_column(default="")


class Writes:
    """Each method writes under a token, to data that a higher token has written."""

    def __init__(self, folder, redis_url):
        self.folder = folder
        self.redis_url = redis_url

    def row(self, token):
        with contextlib.closing(sqlite3.connect(":memory:")) as database:
            database.execute("CREATE TABLE reports (id int, fence int)")
            database.execute("INSERT INTO reports VALUES (1, ?)", [token + 1])
            fence.row(database.cursor(), "reports", {"id": 1}, token, mark="?")

    def row_in_another_thread(self, token):
        with ThreadPoolExecutor(1) as pool:
            pool.submit(self.row, token).result()

    def redis_key(self, token):
        with redis.Redis.from_url(self.redis_url.partition("?")[0]) as client:
            for writer in (token + 1, token):
                fence.redis(client, writer, "SET", f"report:{token}", "")

    def store_key(self, token):
        with holdfast.ShardedStore([f"sqlite:///{self.folder}/{node}.db" for node in "abc"], within_s=20) as store:
            for writer in (token + 1, token):
                store.put("report", b"", token=writer)

    def model(self, token):
        with self._session(token + 1) as session:
            report = session.get(Report, 1)
            report.fence = token
            report.text = "late"
            session.commit()

    def statement(self, token):
        with self._session(token + 1) as session:
            execute_fenced(session, update(Report).values(text="late"), token)

    @contextlib.contextmanager
    def _session(self, stored_token):
        engine = create_engine("sqlite://")
        Base.metadata.create_all(engine)
        try:
            with Session(engine) as session:
                session.add(Report(id=1, fence=stored_token))
                session.commit()
                yield session
        finally:
            engine.dispose()


@pytest.fixture
def writes(tmp_path, redis_url):
    return Writes(tmp_path, redis_url)


@pytest.fixture
def runs_of(redis_url, monkeypatch):
    """Run a job in the background until it is done, and count its runs. Only its first run does ``work``."""
    monkeypatch.setattr(leader_job, "PAUSE", GrowingPause(0.01, 1.0))
    is_done = threading.Event()
    keep_running = leader_job.LeaderJob._keep_running

    async def note_end(self):
        await keep_running(self)
        is_done.set()

    monkeypatch.setattr(leader_job.LeaderJob, "_keep_running", note_end)

    def count(work):
        runs = []

        def job(leadership):
            runs.append(leadership)
            if len(runs) == 1:
                work(leadership)
                assert leadership.is_leader

        with holdfast.connect(redis_url) as hf, hf.election("e", ttl_s=600).running(job):
            assert is_done.wait(60)
        return len(runs)

    return count


@pytest.fixture(autouse=True)
def no_job_fails(caplog):
    yield
    assert [record.exc_info for record in caplog.get_records("call") if record.exc_info] == []


def remove_unnoticed(leadership):
    claim_state = leadership._claim_state
    session = leadership._session
    drive(session.call(session.engine.leave(claim_state.turnstile, claim_state.claim.id, False)))


@pytest.mark.parametrize("write", ["row", "row_in_another_thread", "redis_key", "store_key", "model", "statement"])
def test_a_job_starts_again_if_its_token_was_refused_and_its_leadership_is_lost(runs_of, writes, write):
    def work(leadership):
        remove_unnoticed(leadership)
        with pytest.raises(StaleToken):
            getattr(writes, write)(leadership.token)

    assert runs_of(work) == 2


def test_a_job_stays_done_if_its_token_was_refused_but_it_still_leads(runs_of, writes):
    def work(leadership):
        with pytest.raises(StaleToken):
            writes.row(leadership.token)

    assert runs_of(work) == 1


def test_a_job_stays_done_if_only_its_resignation_shows_the_loss(runs_of):
    assert runs_of(remove_unnoticed) == 1


def test_a_job_stays_done_if_the_refused_token_was_of_another_lease(runs_of, writes):
    def work(leadership):
        remove_unnoticed(leadership)
        with pytest.raises(StaleToken):
            writes.row(leadership.token - 1)

    assert runs_of(work) == 1
