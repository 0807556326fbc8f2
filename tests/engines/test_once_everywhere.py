"""Once per period and once per key on real engines."""

import contextlib
import random
import sqlite3
from dataclasses import make_dataclass
from pathlib import Path

import pytest

import holdfast
from holdfast import KeyReused, NoResult, Unsupported
from holdfast.core.once import results
from holdfast.core.once.arguments import LONGEST_OUTLINE
from holdfast.engines.sqlite import turnstile
from holdfast.lab.servers import eventually
from tests.support.engines import DOCUMENT_STORES

pytestmark = pytest.mark.live

LONG_S = 300 * 86_400.0


def fail() -> None:
    raise KeyError


@pytest.mark.parametrize("engine", ["sqlite", "redis", "etcd", "postgres", "mysql", "zookeeper", "quorum"])
def test_the_record_of_a_period_outlives_its_client(request: pytest.FixtureRequest, engine: str) -> None:
    url = str(request.getfixturevalue(f"{engine}_url"))
    for expected in ("ran", None):
        with holdfast.connect(url) as hf:
            assert hf.once_per("job", LONG_S, slack_s=3600).call(lambda: "ran") == expected


@pytest.mark.parametrize("engine", ["sqlite", "redis", "etcd", "postgres", "mysql", "zookeeper"])
def test_the_record_of_a_key_outlives_its_client_and_expires(request: pytest.FixtureRequest, engine: str) -> None:
    url = str(request.getfixturevalue(f"{engine}_url"))
    with holdfast.connect(url) as hf:
        hf.once("short", 3).call(lambda: 1)
        hf.once("long", LONG_S).call(lambda: "x" * 4094)
        with pytest.raises(KeyError):
            hf.once("failed", at_most_once=True).call(fail)
    with holdfast.connect(url) as hf:
        assert hf.once("long", LONG_S).call(lambda: "") == "x" * 4094
        with pytest.raises(NoResult):
            hf.once("failed", at_most_once=True).call(fail)
        assert hf.once("long").forget()
        assert hf.once("long").call(lambda: "again") == "again"
        eventually(lambda: hf.once("short", 60).call(lambda: 2) == 2, 60, "the record did not expire")


@pytest.mark.parametrize(
    "engine", ["sqlite", "redis", "etcd", "postgres", "mysql", "zookeeper", "kubernetes", *DOCUMENT_STORES]
)
def test_a_result_of_the_largest_size_is_kept(request: pytest.FixtureRequest, engine: str) -> None:
    with holdfast.connect(request.getfixturevalue(f"{engine}_url"), patience_s=60) as hf:
        size = results.most_bytes(hf.capabilities)
        result = random.Random(1).randbytes(size // 2 - 1).hex()  # JSON adds two quotes
        once = hf.once("large", same_arguments=True)
        # These fields give the record its longest owner. Only with all of that is a retry without them accepted.
        fields = [(f"field{number}", int, 0) for number in range(LONGEST_OUTLINE // 18 - 2)]
        assert once.call(lambda order: result, make_dataclass("Order", fields)()) == result
        assert once.call(lambda order: "ran again", make_dataclass("Order", [])()) == result
        assert once.forget()


@pytest.mark.parametrize("engine", ["quorum"])
def test_an_engine_that_cannot_keep_a_key_says_so(request: pytest.FixtureRequest, engine: str) -> None:
    url = str(request.getfixturevalue(f"{engine}_url"))
    with holdfast.connect(url) as hf, pytest.raises(Unsupported, match=f"{engine} engine does not support once"):
        hf.once("a")


def test_sqlite_deletes_expired_keys_that_never_come_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(turnstile, "SWEEP_EVERY", 1)
    path = tmp_path / "locks.db"
    with holdfast.connect(f"sqlite:///{path}") as hf:
        hf.once("old", 2).call(int)

        def is_deleted() -> bool:
            hf.once("new").forget()
            hf.once("new").call(int)
            with contextlib.closing(sqlite3.connect(path)) as db:
                return not db.execute("SELECT 1 FROM turnstile WHERE address LIKE '%:old'").fetchall()

        eventually(is_deleted, 60, "the expired key stays in the file")


@pytest.mark.parametrize("engine", ["sqlite", "redis", "etcd", "postgres", "mysql", "zookeeper"])
def test_different_parts_of_a_key_never_share_a_record(request: pytest.FixtureRequest, engine: str) -> None:
    with holdfast.connect(str(request.getfixturevalue(f"{engine}_url"))) as hf:
        invite = hf.once("invite:{team}:{user}")(lambda team, user: user)
        assert invite("a:b", "c") == invite("a:b", "c") == "c"
        with pytest.raises(KeyReused):
            invite("a", "b:c")
        keys = [("a:b", "c"), ("a", "b:c"), ("a\\", "b", "c"), ("{a}", "\0/\ud800")]
        for _ in range(2):
            assert [hf.once(key, same_arguments=False).call(int, number) for number, key in enumerate(keys)] == [
                0,
                1,
                2,
                3,
            ]
