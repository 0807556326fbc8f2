"""A client whose first call finds no free file descriptor or thread raises `Unavailable`, and works again later."""

import json
import os
import subprocess
import sys
from typing import Any

import pytest

import holdfast
from tests.support import shortages
from tests.support.engines import DOCUMENT_STORES, SHARED

pytestmark = [
    pytest.mark.live,
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="lists descriptors in /proc"),
    pytest.mark.parametrize("api", ["sync", "aio"]),
    pytest.mark.parametrize("shortage", shortages.SHORTAGES),
]

ALLOWED = ("ok", "Timeout", "Unavailable")


def sweep(shortage: str, api: str, url: str) -> list[dict[str, Any]]:
    argv = [sys.executable, "-P", shortages.__file__, shortage, api, url]
    # Without descriptors, boto3 may miss its files, and must then not ask a metadata service for credentials.
    env = os.environ | {"AWS_EC2_METADATA_DISABLED": "true"}
    ended = subprocess.run(argv, env=env, capture_output=True, text=True, timeout=100, check=True)
    reports = sorted(map(json.loads, ended.stdout.splitlines()), key=lambda report: report["spare"])
    assert len(reports) == shortages.STEPS[shortage], ended.stderr
    if shortage == "descriptors":
        assert reports[0]["during"][0].startswith("Unavailable"), reports[0]
    return reports


def check(reports: list[dict[str, Any]], usual: list[str]) -> None:
    faults: dict[str, list[int]] = {}
    for report in reports:
        during = [f"during: {got}" for got in report["during"] if not got.startswith(ALLOWED)]
        after = [f"after: {got}" for got, wanted in zip(report["after"], usual, strict=True) if got != wanted]
        leaked = [f"leaked: {name}" for name in report["leaked"]]
        # PyMongo's monitors die if they cannot start threads of their own, and PyMongo replaces them.
        crashes = [crash for crash in report["crashes"] if "pymongo/" not in crash]
        for fault in [*during, *after, *leaked, *crashes]:
            faults.setdefault(fault, []).append(report["spare"])
    if faults:
        pytest.fail("\n".join(f"with {spares} to spare, {fault}" for fault, spares in faults.items()), pytrace=False)


@pytest.mark.parametrize("engine", [*SHARED, *DOCUMENT_STORES])
def test_a_client_works_again_after_a_shortage_at_any_step_of_its_first_calls(
    request: pytest.FixtureRequest, engine: str, shortage: str, api: str
) -> None:
    url = request.getfixturevalue(f"{engine}_url")
    with holdfast.connect(url) as hf, hf.lock(shortages.TAKEN):
        reports = sweep(shortage, api, url)
    check(reports, ["ok", "Timeout"])


@pytest.mark.parametrize("node", ["redis", "sqlite"])
def test_a_store_works_again_after_a_shortage_at_any_step_of_its_first_call(
    request: pytest.FixtureRequest, node: str, shortage: str, api: str
) -> None:
    url = request.getfixturevalue(f"{node}_url")
    with holdfast.ShardedStore([url], **shortages.ONE_NODE) as store:
        store.set("first", b"value")
    check(sweep(shortage, api, f"store:{url}"), ["ok"])
