"""Two spellings of a document store's URL reach one place, or one of them is refused."""

import re

import pytest

from holdfast._transport.urls import BackendUrl
from holdfast.engines import engine_for, read_url
from holdfast.engines.common.facts import ServerAccess
from holdfast.engines.document.stores.mongodb import MongoStore
from holdfast.engines.document.stores.s3 import S3Store
from holdfast.errors import Misuse


@pytest.mark.parametrize(
    ("place", "urls"),
    [
        ("consul:http://h:8500/a b/é/", ["consul://h/a b/é", "consul://:t@H:8500//a%20b%2F%c3%a9/"]),
        ("consul:http://[::1]:1/100%/", ["consul://[::1]:1/100%", "consul://[::1]:1/100%25"]),
        ("dynamodb:DynamoDB in r/a-b", ["dynamodb://r/a-b", "dynamodb://r/a%2Db/"]),
        ("s3:S3/bucket/a b+/", ["s3://bucket/a b+", "s3://bucket//a b+/", "s3://bucket?folder=a%20b%2B"]),
        ("mongodb:h/é.a-b", ["mongodb://h/é?collection=a-b", "mongodb://h/?database=%C3%A9&collection=a%2Db"]),
        ("/a-b/holdfast", ["mysql://h/a-b", "mariadb://u:p%2F@h:3306/a%2Db/"]),
    ],
)
def test_spellings_of_one_place_have_one_identity(place: str, urls: list[str]) -> None:
    (identity,) = {engine_for(url).identity for url in urls}
    assert identity.endswith(f"{place}#")


@pytest.mark.parametrize(
    ("start", "path", "place"),
    [
        ("s3://bucket/", "a%20b+c", "s3:S3/bucket/a%20b+c/"),
        ("s3://bucket/", "a%2520b", "s3:S3/bucket/a%2520b/"),
        ("s3://bucket/", "a//b", "s3:S3/bucket/a//b/"),
        ("s3://bucket/", "./a", "s3:S3/bucket/./a/"),
        ("mongodb://h/", "a%2Db", "mongodb:h/a%2Db.holdfast"),
    ],
)
def test_an_ambiguous_path_is_refused_and_the_advice_reaches_its_locks(start: str, path: str, place: str) -> None:
    with pytest.raises(Misuse) as refused:
        engine_for(start + path)
    (option,) = re.findall(r"\?\w+=\S+", str(refused.value))
    assert engine_for(start + option).identity == f"{place}#"


def test_a_folder_of_s3_with_a_slash_at_its_end_is_not_another_place() -> None:
    with pytest.raises(Misuse, match=r"\?folder=locks/"):
        S3Store(None, "bucket", "locks/")


@pytest.mark.parametrize(
    "url",
    [
        "consul://h/caf%E9", "consul://:s3cret/x@h", "consul://:x?s3cret=1@h", "consul://[::1/a", "consul://::1/a",
        "mysql://u:s3cret/x@h/db", "mysql://h/db#x", "mysql://h:0/db", "mongodb://u:s3cret/x@h", "mongodb://h/db.locks",
        "s3://bucket/a?folder=b", "kubernetes://a/b/c",
    ],
)  # fmt: skip
def test_a_url_that_names_no_single_place_is_refused_without_its_password(url: str) -> None:
    with pytest.raises(Misuse) as refused:
        engine_for(read_url(url))
    assert "s3cret" not in str(refused.value)


def test_every_part_is_decoded_once_and_a_plus_stays() -> None:
    url = BackendUrl("x://a%40b:p+%2541:@[::1]:5/d%2541+?o=%2541", ["o"])
    assert (url.user, url.password, url.path, url.options) == ("a@b", "p+%41:", "d%41+", {"o": "%41"})
    assert url.host_and_port(1) == ("::1", 5)
    assert BackendUrl("x://admin@a%2Fb/c", [], has_login=False).server == "admin@a/b"


def test_pymongo_gets_the_url_with_its_password() -> None:
    assert MongoStore(read_url("mongodb://u:p%2F@h/db"))._url == "mongodb://u:p%2F@h/db"


@pytest.mark.parametrize(
    ("url", "protections"),
    [
        ("mysql://u@h/db", (False, False, False)),
        ("mysql://u:p@h/db", (True, False, False)),
        ("mysql://u@h/db?ssl_ca=system", (False, True, True)),
        ("mysql://u@h/db?ssl_ca=ca.pem&ssl_cert=me.pem", (True, True, True)),
        ("mysql://u@h/db?unix_socket=mysql.sock", None),
    ],
)
def test_the_doctor_learns_what_protects_a_connection_to_mysql(url: str, protections: tuple[bool, ...] | None) -> None:
    pytest.importorskip("pymysql")
    from holdfast.engines.document.stores.mysql import MySqlStore

    assert MySqlStore(url).access == (protections and ServerAccess(("h",), *protections))


@pytest.mark.parametrize(("kind", "url"), [(MongoStore, "mongodb://h/d"), (S3Store, "s3://bucket")])
def test_a_subclass_of_a_backend_may_name_its_own_place(kind: type, url: str) -> None:
    class Own(kind):
        where = identity = property(lambda _: "elsewhere")

    assert Own(url).identity == Own(url).where == "elsewhere"
