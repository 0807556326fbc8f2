"""The URLs of SQLAlchemy, Django and Celery, and the aliases of schemes, lead to the same locks as holdfast's own."""

import sys
from pathlib import Path

import pytest

import holdfast
from holdfast._transport.urls import resolve_aliases
from holdfast.engines import engine_for
from holdfast.errors import Misuse

SAME = [
    ("postgres://u@h/db", "postgresql://u@h/db"),
    ("postgis://u:p@h/db?options=-c+x", "postgresql://u:p@h/db?options=-c+x"),
    ("postgresql+psycopg://u:a+b@h/db?schema=s", "postgresql://u:a+b@h/db?schema=s"),
    ("postgresql+psycopg2://h/db?options=-c+a%3D1", "postgresql://h/db?options=-c%20a%3D1"),
    ("postgresql+asyncpg://h/db?prepared_statement_cache_size=0&ssl=require", "postgresql://h/db?sslmode=require"),
    ("db+postgresql://h/db", "postgresql://h/db"),
    ("mysql+pymysql://u:p@h/db?charset=utf8mb4", "mysql://u:p@h/db"),
    ("mariadb+mariadbconnector://h/db?charset=utf8&table=t", "mysql://h/db?table=t"),
    ("sqlite+aiosqlite:////srv/app.db", "sqlite:////srv/app.db"),
    ("valkey+quorum://a,b,c", "redis+quorum://a,b,c"),
    ("rediss://:CERT_NONE@h/0?ssl_cert_reqs=CERT_REQUIRED", "rediss://:CERT_NONE@h/0?ssl_cert_reqs=required"),
    ("valkeys+cluster://h?ssl_cert_reqs=CERT_NONE", "rediss+cluster://h?ssl_cert_reqs=none"),
    ("redis+socket:///run/redis.sock?virtual_host=2", "unix:///run/redis.sock?db=2"),
    ("sentinel://h", "redis+sentinel://h/*/"),
    ("sentinel://:p;w@a:1/3;sentinel://:p;w@b:2/3;", "redis+sentinel://:p;w@a:1,b:2/*/3"),
    ("sentinel://a;sentinel://b?master_name=m&client_name=c", "redis+sentinel://a,b/m/?client_name=c"),
]


@pytest.mark.parametrize(("given", "own"), SAME)
def test_an_application_s_url_means_the_same_as_holdfast_s(given: str, own: str) -> None:
    assert resolve_aliases(given) == own == resolve_aliases(own)
    assert engine_for(given).identity == engine_for(own).identity


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("sqlite+pysqlite:///app.db", "no absolute path"),
        ("db+sqlite:///results.db", "no absolute path"),
        ("sqlite+aiosqlite://", "no absolute path"),
        ("postgresql+cluster://u:s3cret@h/db", "unknown URL scheme"),
        ("sentinel://:s3cret@a?master_name=m;sentinel://:s3cret@b?master_name=n", "one master_name"),
        ("sentinel://:s3cret/1@a;sentinel://:s3cret/1@b", "%2F"),
        ("sentinel://:s3cret@a/0;redis://:s3cret@b/0", "sentinel://"),
        ("sentinel://:s3cret@a;b", "hosts in this URL are not valid"),
    ],
)
def test_a_doubtful_url_is_refused_without_its_password(url: str, message: str) -> None:
    with pytest.raises(Misuse, match=message) as refused:
        engine_for(url)
    assert "s3cret" not in str(refused.value)


@pytest.mark.skipif(sys.platform == "win32", reason="there, SQLAlchemy reads the URL as holdfast does")
def test_a_sqlite_path_that_sqlalchemy_reads_as_relative_gets_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def warns(url: str) -> bool:
        caplog.clear()
        engine_for(url)  # opens no file
        return "SQLAlchemy" in caplog.text

    monkeypatch.chdir(tmp_path)
    assert all(map(warns, ["sqlite:///app.db", "sqlite:///./app.db", "sqlite:///instance/app.db"]))
    assert not any(map(warns, ["sqlite:////app.db", "sqlite:///usr/app.db", f"sqlite://{tmp_path}/app.db"]))
    (tmp_path / "usr").mkdir()
    (tmp_path / "usr" / "app.db").touch()
    assert warns("sqlite:///usr/app.db")


@pytest.mark.live
def test_a_lock_under_sqlalchemy_s_url_excludes_one_under_holdfast_s(postgres_url: str) -> None:
    theirs = postgres_url.replace("postgresql://", "postgresql+asyncpg://")
    assert theirs != postgres_url
    with (
        holdfast.connect(theirs, namespace="schemes") as one,
        holdfast.connect(postgres_url, namespace="schemes") as two,
        one.lock("a"),
    ):
        assert two.lock("a").try_acquire() is None
