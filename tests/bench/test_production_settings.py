"""CI's share of the rehearsal. It asserts only what holds on a busy machine, and leaves the seconds to the bench."""

import contextlib
import shutil
import sysconfig
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path

import pytest

from bench.availability.rehearsal import settings, trial
from bench.availability.rehearsal.deployments import Deployment, Sentinels
from bench.availability.rehearsal.faults import FAULTS
from bench.availability.rehearsal.hosts import HOSTS, Host
from bench.availability.rehearsal.waiting import comes_true
from holdfast.lab.servers.server import NotInstalled


@contextlib.contextmanager
def rehearsing(folder: Path, engine: str, names: Iterable[str]) -> Iterator[tuple[Deployment, list[Host]]]:
    """Run the service under a light load. After the block, it must serve again, and have had no second holder."""
    try:
        with trial.running(folder, engine, settings.read(), names, per_s=2) as (deployment, hosts):
            yield deployment, hosts
            trial.wait_until_all_serve(hosts)
            for host in hosts:
                assert host.notes("second holder") == [], host.title
                assert host.notes("crashed") == [], host.title
    except NotInstalled as error:
        pytest.skip(str(error))


def set_quorum(deployment: Sentinels, quorum: int) -> None:
    for sentinel in deployment.sentinels:
        deployment.ask(sentinel, "SENTINEL", "SET", "mymaster", "quorum", quorum)


@pytest.mark.skipif(not shutil.which("uwsgi", path=sysconfig.get_path("scripts")), reason="uWSGI is not installed")
def test_the_lock_of_a_killed_worker_passes_on_in_every_host(tmp_path: Path) -> None:
    with rehearsing(tmp_path, "sentinel", HOSTS) as (deployment, hosts):
        FAULTS["worker"].inject(deployment, hosts)  # the workers' leases would outlast the test


def test_workers_with_one_thread_fail_fast_until_a_silent_primary_is_replaced(tmp_path: Path) -> None:
    def has_failed_fast(host: Host) -> bool:
        return any("fail_fast_s" in note["error"] for note in host.notes("refused"))

    with rehearsing(tmp_path, "sentinel", ["gunicorn", "celery"]) as (deployment, hosts):
        set_quorum(deployment, 4)  # out of reach, so the outage lasts as long as a busy machine needs
        primary = deployment.primary
        primary.pause()
        for host in hosts:
            assert comes_true(partial(has_failed_fast, host), 45), host.notes("refused")[-3:]
        set_quorum(deployment, 2)
        deployment.wait_for_leader(besides=primary)


def test_the_service_outlasts_the_leader_of_three_zookeepers(tmp_path: Path) -> None:
    with rehearsing(tmp_path, "zookeeper", ["gthread", "uvicorn", "lead"]) as (deployment, hosts):
        FAULTS["killed"].inject(deployment, hosts)
