"""A call keeps its time limit while it waits for a thread, or for boto3's credentials."""

import asyncio
import threading
import time
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from holdfast import OutcomeUnknown, Unavailable
from holdfast.engines import engine_for
from holdfast.engines.document.links import AT_ONCE, DocumentLink
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.lab.servers import aws


@pytest.mark.parametrize("is_down", [True, False])
def test_the_wait_for_a_thread_counts_only_in_an_outage(is_down: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[float] = []
    all_are_queued = threading.Event()

    def call(link: object, request: object, timeout_s: float) -> None:
        sent.append(timeout_s)
        all_are_queued.wait()
        time.sleep(2 * timeout_s)
        if is_down:
            raise Unavailable("no answer")

    async def many_callers() -> set[str]:
        engine = engine_for(MemoryStore())
        link = engine.async_link()
        calls = asyncio.gather(*(link.call(engine.ping(), 0.02) for _ in range(3 * AT_ONCE)), return_exceptions=True)
        await asyncio.sleep(0)
        all_are_queued.set()
        outcomes = set(map(str, await calls))
        await link.close()
        return outcomes

    monkeypatch.setattr(DocumentLink, "call", call)
    assert asyncio.run(many_callers()) == {"no answer" if is_down else "None"}
    assert len(sent) <= AT_ONCE if is_down else sent == [0.02] * 3 * AT_ONCE


@pytest.mark.live
def test_dynamodb_is_used_while_the_fetching_of_new_credentials_hangs(dynamodb_session: Any) -> None:
    boto3 = pytest.importorskip("boto3")
    from botocore.credentials import RefreshableCredentials

    from holdfast.engines.document.stores.dynamodb import DynamoStore

    answers = threading.Event()
    answers.set()

    def fetch() -> dict[str, str]:
        answers.wait()
        expiry = datetime.now(UTC) + timedelta(minutes=14)  # boto3 begins to refresh 15 minutes before
        return {"access_key": aws.ACCESS_KEY, "secret_key": aws.SECRET_KEY, "token": "", "expiry_time": str(expiry)}

    session = boto3.Session(region_name="us-east-1")
    session._session._credentials = RefreshableCredentials.create_from_metadata(fetch(), fetch, "test")
    store = DynamoStore(session, "refreshing", endpoint=dynamodb_session.endpoint, create=True)
    store.read("x", 30)
    answers.clear()
    try:
        with pytest.raises(OutcomeUnknown, match="still fetching new credentials"):
            store.write("x", "text", None, 0.1)
        assert store.write("y", "text", None, 30)
    finally:
        answers.set()
