"""Options in postgresql:// URLs, and errors that show no password."""

from pathlib import Path

import pytest
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict

from holdfast._util.secret_url import SecretUrl
from holdfast.engines import engine_for
from holdfast.engines.postgres.connecting import connect
from holdfast.engines.postgres.engine import Postgres, PostgresEngine
from holdfast.errors import HoldfastError, Misuse


def hosts(url: str) -> list[bytes]:
    return Postgres(url).attempts()


def test_libpqs_options_pass_and_ours_are_taken_out() -> None:
    (one,) = hosts("postgresql://u:p%40w@h:5433/db?schema=mine&sslmode=require&options=-csearch_path%3Dx")
    for part in (b"host=h", b"port=5433", b"dbname=db", b"user=u", b"sslmode=require", b"-csearch_path=x"):
        assert part in one
    assert b"schema" not in one
    assert b"application_name=holdfast" in one
    assert Postgres("postgresql://h/db?schema=mine").schema == "mine"


def test_each_host_is_an_attempt_of_its_own() -> None:
    first, second, third = hosts("postgresql://a,b:5433,c/db")
    assert b"host=a " in first
    assert b"host=b " in second
    assert b"port=5433" in second
    assert b"host=c" in third
    assert all(b"target_session_attrs=read-write" in one for one in (first, second, third))
    assert all(b"target_session_attrs=any" in one for one in hosts("postgresql://a,b/db?target_session_attrs=any"))
    assert b"target_session_attrs" not in hosts("postgresql://a/db")[0]


@pytest.mark.skipif(pq.version() < 160000, reason="this libpq balances no load")
@pytest.mark.parametrize("source", ["url", "environment", "service"])
def test_hosts_are_shuffled_wherever_that_is_set(source: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "services").write_text("[mine]\nload_balance_hosts=random\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    monkeypatch.setenv("PGHOST", "a,b")
    monkeypatch.setenv("PGLOADBALANCEHOSTS", "random" if source == "environment" else "disable")
    query = {"url": "?load_balance_hosts=random", "environment": "", "service": "?service=mine"}[source]
    firsts = {hosts(f"postgresql:///db{query}")[0] for _ in range(40)}
    assert len(firsts) == 2
    assert all(b"load_balance_hosts=random" in first for first in firsts)


@pytest.mark.parametrize("source", ["hostaddr", "environment", "service"])
def test_a_list_of_ports_fits_hosts_from_anywhere(source: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "services").write_text("[mine]\nhost=a,b\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    monkeypatch.setenv("PGHOST", "a,b" if source == "environment" else "")
    query = {"hostaddr": "&hostaddr=127.0.0.2,127.0.0.3", "environment": "", "service": "&service=mine"}[source]
    attempts = hosts(f"postgresql:///db?port=1,2{query}")
    assert [conninfo_to_dict(attempt.decode())["port"] for attempt in attempts] == ["1", "2"]
    with pytest.raises(Misuse, match="2 hosts and 3 ports"):
        hosts(f"postgresql:///db?port=1,2,3{query}")


def test_too_few_ports_in_the_environment_are_explained(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PGHOST", ",".join([str(tmp_path)] * 3))
    monkeypatch.setenv("PGPORT", "1,2")
    with pytest.raises(HoldfastError, match="2 port numbers to 3 hosts"):
        connect(Postgres("postgresql:///db"), 30)


def test_a_listen_url_is_another_way_to_the_same() -> None:
    target = Postgres(
        "postgresql://pooler:6432/db?listen_url=postgresql%3A%2F%2Fu%3Ap@server%3A5432%2Fdb%3Fsslmode%3Ddisable"
    )
    (listener,) = target.listener.attempts()
    assert b"host=server" in listener
    assert b"sslmode=disable" in listener
    assert b"host=pooler" in target.attempts()[0]


def test_engines_of_one_place_are_known_as_that() -> None:
    def identity(url: str, namespace: str = "") -> str:
        return engine_for(url, namespace).identity

    assert identity("postgresql://u:one@h/db") == identity("postgres://v:two@h:5432/db")
    apart = {
        identity("postgresql://h/db"),
        identity("postgresql://h/db?schema=other"),
        identity("postgresql://h/db", "space"),
        identity("postgresql://h/other"),
        identity("postgresql://h:5433/db"),
    }
    assert len(apart) == 5
    # "localhost" is another server on each machine.
    assert identity("postgresql://localhost/db") != "postgres:localhost:5432/db#holdfast#"


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://u:sec/ret@h/db",
        "postgresql://u:sec@ret@h/db",
        "postgresql://u:sec#ret@h:x/db",
        "postgresql://u:secret@h:port/db",
        "postgresql://u:secret@[h/db",
        "postgresql://u:secret@h/db?nonsense=1",
        "postgresql://u:sec%ret@h/db",
        "postgresql://h/db?password=secret&schema=bad-name",
        "postgresql://h/db?password=secret&ends_with_connection=perhaps",
        "postgresql://h/db?listen_url=postgresql%3A%2F%2Fu%3Asecret@h%3Aport%2Fdb",
        "postgresql://h/db?listen_url=nonsense%3Asecret",
        "postgresql://h/db?password=sec%zz",
    ],
)
def test_a_url_that_is_none_says_so_without_its_secrets(url: str) -> None:
    with pytest.raises(HoldfastError) as told:
        engine_for(url).blocking_link().call(engine_for(url).ping(), 0.3)
    assert isinstance(told.value, Misuse), told.value
    for secret in ("sec", "ret@"):
        assert secret not in str(told.value)


def test_a_url_is_taken_apart_as_libpq_does() -> None:
    place = Postgres("postgresql://u:sec?schema=ret@h/a?schema=mine&application_name=a%20b%2Bc&password=d+e")
    assert (place.schema, place.where) == ("mine", "h:5432")
    assert conninfo_to_dict(place.attempts()[0].decode()) == {
        "user": "u", "password": "d+e", "host": "h", "dbname": "a", "application_name": "a b+c",
        "fallback_application_name": "holdfast",
    }  # fmt: skip


def test_an_option_that_libpq_does_not_know_is_named() -> None:
    with pytest.raises(Misuse, match='"shema"'):
        Postgres("postgresql://u@h/db?shema=mine")


def test_a_password_within_a_listen_url_is_hidden_from_people_too() -> None:
    for listen in ("postgresql%3A%2F%2Fu%3Asecret%40i%2Fdb", "postgresql://u:secret@i/db", "password%3Dsecret"):
        shown = str(SecretUrl(f"postgresql://u@h/db?listen_url={listen}&schema=mine"))
        assert "secret" not in shown
        assert shown.startswith("postgresql://u")


def test_no_secret_is_shown_by_what_is_printed() -> None:
    engine = PostgresEngine("postgresql://u:secret@h/db?listen_url=postgresql%3A%2F%2Fu%3Asecret@i%2Fdb")
    for text in (repr(engine), engine.identity, str(engine.capabilities), repr(Postgres("postgresql://u:secret@h/db"))):
        assert "secret" not in text


@pytest.mark.parametrize("schema", ["", "a-b", 'a"b', "pg_mine", "x" * 64, "1st"])
def test_a_schema_is_a_plain_name(schema: str) -> None:
    with pytest.raises(Misuse, match="plain name"):
        Postgres("postgresql://h/db", schema=schema)
