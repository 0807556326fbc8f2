"""The tables in docs/reference/urls.md have each option that the engines' URLs accept, and no other."""

import inspect
import re

import pytest
from psycopg.conninfo import conninfo_to_dict
from redis import connection as redis_py

from holdfast._transport.urls import COMMON_OPTIONS
from holdfast.engines import BACKENDS, ENGINES, KNOWN_URLS, engine_for
from holdfast.engines.postgres import target as postgres
from holdfast.engines.redis import deployments
from holdfast.errors import Misuse
from tests.support import ROOT

GUIDE = (ROOT / "docs" / "reference" / "urls.md").read_text("utf-8")
NO_EFFECT = {
    "health_check_interval", "legacy_responses", "max_connections", "protocol", "retry_on_error", "retry_on_timeout",
    "socket_read_size", "timeout",
}  # fmt: skip
"""Options of redis-py that change nothing here, since holdfast sends requests and reads replies by itself."""

OBJECTS = {"ssl_ocsp_context"}
"""An option of redis-py that takes an object, which no URL can contain."""

NEWER = {"ssl_ciphers", "ssl_min_version", "ssl_include_verify_flags", "ssl_exclude_verify_flags"}
"""Options that the oldest supported redis-py does not have."""


def options_on_the_page(engine: str, heading: str = r"option[\w ]*") -> set[str]:
    """Return the names in those tables of an engine's section whose first heading matches ``heading``."""
    section = GUIDE.partition(f"\n## {engine}\n")[2].partition("\n## ")[0]
    tables = re.findall(rf"(?m)^\| {heading} \|.*\n((?:\|.*\n)+)", section)
    first_cells = re.findall(r"(?m)^\|([^|]*)", "".join(tables))
    return set(re.findall(r"`(\w+)`", " ".join(first_cells)))


TABLE = {
    "redis": options_on_the_page("Redis", "option"),
    "rediss": options_on_the_page("Redis", "option with TLS"),
    "redis+sentinel": options_on_the_page("Redis", "option with Sentinel"),
    "postgresql": options_on_the_page("PostgreSQL"),
    "mongodb": options_on_the_page("MongoDB"),
}
SECTIONS = {heading.lower(): heading for heading in re.findall(r"(?m)^## (.*)", GUIDE)}

ETCD_SCHEMES = ENGINES["etcd"].schemes
ZOOKEEPER_SCHEMES = ENGINES["zookeeper"].schemes
OTHERS = sorted(set(BACKENDS) - {"mongodb", "mongodb+srv"})


@pytest.mark.parametrize("scheme", [*ETCD_SCHEMES, *ZOOKEEPER_SCHEMES, *OTHERS])
def test_the_page_has_the_options_that_an_engine_knows(scheme: str) -> None:
    with pytest.raises(Misuse, match="known") as refused:
        engine_for(f"{scheme}://host/x?nonsense=1" if scheme not in ETCD_SCHEMES else f"{scheme}://host?nonsense=1")
    known = set(re.findall(r"\w+", str(refused.value).partition("known")[2].rpartition(":")[2]))
    section = SECTIONS.get(scheme) or SECTIONS[scheme.removesuffix("s")]
    assert options_on_the_page(section) == known


def test_the_page_has_the_options_that_all_engines_share() -> None:
    assert options_on_the_page("Common rules") == set(COMMON_OPTIONS)


def test_the_page_has_the_options_of_redis_and_all_of_them_are_accepted() -> None:
    of_tls = set(inspect.signature(redis_py.SSLConnection.__init__).parameters)
    known = {name for name in {*redis_py.URL_QUERY_ARGUMENT_PARSERS, *of_tls} if name.startswith("ssl_")}
    assert known - OBJECTS <= TABLE["rediss"] <= known | NEWER
    assert set(redis_py.URL_QUERY_ARGUMENT_PARSERS) - known - NO_EFFECT <= TABLE["redis"]
    for name in TABLE["redis"]:
        url, _ = deployments.split_acks(f"redis://host?{name}=1")
        deployments.deployment_at(url, False)
    assert TABLE["redis+sentinel"]
    for name in TABLE["redis+sentinel"]:
        deployments.deployment_at(f"redis+sentinel://host/service?{name}=1", False)
    with pytest.raises(Misuse, match="nonsense"):
        deployments.deployment_at("redis://host?nonsense=1", False)


def test_the_page_has_the_options_of_postgres_and_libpq_knows_the_others() -> None:
    assert set(postgres.OPTIONS) <= TABLE["postgresql"]
    conninfo_to_dict("postgresql://host?" + "&".join(f"{name}=1" for name in TABLE["postgresql"] - {*postgres.OPTIONS}))


def test_the_page_has_the_option_of_mongodb_and_pymongo_knows_the_others() -> None:
    parse_uri = pytest.importorskip("pymongo.uri_parser").parse_uri
    others = TABLE["mongodb"] - {"collection", "database"}
    values = {"tls": "true", "tlsCAFile": __file__}
    query = "&".join(f"{name}={values.get(name, 'x')}" for name in others)
    assert len(parse_uri(f"mongodb://host/?{query}", warn=False)["options"]) == len(others)
    assert engine_for("mongodb://host/database?collection=locks").identity.startswith("mongodb:host/database.locks")


def test_the_page_has_every_kind_of_url() -> None:
    urls = {*re.findall(r"[\w+]+://", KNOWN_URLS), *(f"{scheme}://" for scheme in BACKENDS if scheme != "mariadb")}
    assert {url for url in urls if f"`{url}" not in GUIDE} == set()
