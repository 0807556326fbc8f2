"""The same application keeps its promises in every host of tests/hosts/README.md."""

import contextlib
import os
import re
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast.lab.servers import eventually
from tests.support import ROOT
from tests.support.hosts_live import Celery, Dramatiq, Host, Note, Rq, Script, Server, is_running
from tests.support.observer import Observer

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(os.name == "nt", reason="most of these hosts need fork"),
]

TTL_S = 3.0
"""The lease of the job that has to outlast it. The machine may stall for two thirds of this."""
LIMIT_S = 3
KEPT_S = 9.0
"""The lease that the application takes at import."""

UWSGI = "uwsgi --master --processes 3 --die-on-term --need-app --enable-threads --http-socket 127.0.0.1:PORT"
GUNICORN = "gunicorn --bind 127.0.0.1:PORT"
UVICORN = "uvicorn --host 127.0.0.1 --port PORT"
WSGI, ASGI = "in_wsgi:application", "in_asgi:application"
VIEWS = ("/async", "/blocking")
CELERY = "celery -A in_celery worker --without-gossip --without-mingle --without-heartbeat --concurrency 3"
DRAMATIQ = Dramatiq("dramatiq in_dramatiq --processes 2 --threads 3", needs="dramatiq")
RQ = Rq("rq.cli worker-pool --url BROKER --num-workers 3 --worker-class in_rq.Worker", needs="rq")

HOSTS = {
    "uWSGI, preforked": Server(f"{UWSGI} --module {WSGI} --env KEEP_NOTHING=1"),
    "uWSGI, py-call-uwsgi-fork-hooks": Server(f"{UWSGI} --module {WSGI} --py-call-uwsgi-fork-hooks"),
    "uWSGI, lazy-apps": Server(
        f"{UWSGI} --module {WSGI} --lazy-apps --processes 2 --threads 3 --worker-reload-mercy 20"
    ),
    "gunicorn, sync": Server(f"{GUNICORN} --workers 3 --preload {WSGI}", needs="gunicorn"),
    "gunicorn, gthread": Server(f"{GUNICORN} --workers 2 --threads 3 --preload {WSGI}", needs="gunicorn"),
    "gunicorn, gevent": Server(f"{GUNICORN} --workers 2 -k gevent {WSGI}", needs="gunicorn gevent"),
    "gunicorn, gevent with preload": Server(
        f"{GUNICORN} --workers 2 -k gevent --preload {WSGI}", needs="gunicorn gevent"
    ),
    "gunicorn, gevent patched early": Server(
        f"{GUNICORN} --workers 2 -k gevent --preload -c python:in_gevent {WSGI}", needs="gunicorn gevent"
    ),
    "gunicorn, asgi": Server(f"{GUNICORN} --workers 2 -k asgi --preload {ASGI}", needs="gunicorn"),
    "gunicorn, UvicornWorker": Server(
        f"{GUNICORN} --workers 2 -k uvicorn.workers.UvicornWorker --preload {ASGI}", needs="gunicorn uvicorn"
    ),
    "uvicorn, workers": Server(f"{UVICORN} --workers 2 {ASGI}", needs="uvicorn"),
    "Django, ASGI": Server(f"{UVICORN} --workers 2 in_django:asgi", needs="uvicorn django", paths=VIEWS),
    "Django, WSGI": Server(f"{GUNICORN} --workers 3 --preload in_django:wsgi", needs="gunicorn django", paths=VIEWS),
    "Celery, prefork": Celery(CELERY, needs="celery"),
    "Dramatiq, processes and threads": DRAMATIQ,
    "RQ, worker-pool": RQ,
    **{
        f"multiprocessing, {method}": Script(f"in_multiprocessing {method}")
        for method in ("fork", "spawn", "forkserver")
    },
    "pytest-xdist, workers": Script(
        f"pytest -c {os.devnull} --rootdir . --noconftest -p no:cacheprovider "
        "-n 3 --dist each --max-worker-restart 0 --pyargs in_pytest",
        needs="xdist",
    ),
}

LIMITS: dict[str, tuple[Host, dict[str, Any], str | None]] = {
    # The host, the options of a job, and the error that ends the job. Without an error, the limit kills its process.
    "uWSGI, harakiri": (Server(f"{UWSGI} --module {WSGI} --harakiri {LIMIT_S} --env KEEP_NOTHING=1"), {}, None),
    "gunicorn, timeout": (
        Server(f"{GUNICORN} --workers 3 --preload --timeout {LIMIT_S} {WSGI}", needs="gunicorn"), {}, "SystemExit"
    ),
    "Celery, soft_time_limit": (HOSTS["Celery, prefork"], {"soft_time_limit": LIMIT_S}, "SoftTimeLimitExceeded"),
    "Celery, time_limit": (HOSTS["Celery, prefork"], {"time_limit": LIMIT_S}, None),
    "Dramatiq, time_limit": (DRAMATIQ, {"time_limit": LIMIT_S * 1000}, "TimeLimitExceeded"),
    "RQ, job_timeout": (RQ, {"job_timeout": LIMIT_S}, "JobTimeoutException"),
}  # fmt: skip

type Start = Callable[..., Observer]


@pytest.fixture
def start(tmp_path: Path, redis_url: str) -> Iterator[Start]:
    """Start a host, and return a view of its engine."""
    with contextlib.ExitStack() as cleanup:

        def start(host: Host, engine: str = redis_url) -> Observer:
            cleanup.enter_context(host.running(tmp_path, engine, redis_url))
            return cleanup.enter_context(contextlib.closing(Observer(engine)))

        yield start


def check_turns(host: Host, view: Observer, lock: str, jobs: list[str]) -> None:
    """Check that the jobs were inside the lock one at a time, with rising tokens, and that each one's write counted."""
    host.finish(*jobs)
    notes = [note for note in host.notes("enter", "exit") if note["job"] in jobs]
    assert [note["event"] for note in notes] == ["enter", "exit"] * len(jobs)
    tokens = [note["token"] for note in notes[::2]]
    assert tokens == sorted(set(tokens))
    assert int(view.cell(lock).value) == len(jobs)
    eventually(lambda: not view.claims(lock))


def kill_a_holder(host: Host) -> Note:
    killed = host.wait_for("enter", host.send("killed", 2.0, stalled=True))
    os.kill(killed["pid"], signal.SIGKILL)
    return killed


def take_turns(host: Host, view: Observer, ttl_s: float, hold_s: float) -> None:
    """Keep one job inside a lock for ``hold_s``, and until two others wait. Then let more follow."""
    long = host.send("turns", ttl_s, stalled=True)
    token, entered = host.wait_for("enter", long)["token"], time.monotonic()
    jobs = [long, host.send("turns"), host.send("turns")]
    eventually(lambda: view.waiters("turns") == 2, what="two other jobs do not wait")
    time.sleep(max(0.0, entered + hold_s - time.monotonic()))
    assert view.holders("turns") == [token]
    host.resume(long)
    check_turns(host, view, "turns", jobs + [host.send("turns") for _ in range(5)])


@pytest.mark.quick_on("redis")
@pytest.mark.parametrize("name", ["uWSGI, preforked", "gunicorn, sync"])
def test_preforked_workers_take_turns(name: str, start: Start, url: str) -> None:
    take_turns(HOSTS[name], start(HOSTS[name], url), 600.0, 0.0)


@pytest.mark.slow
@pytest.mark.parametrize("name", HOSTS)
def test_jobs_take_turns_and_a_lock_lasts_as_long_as_its_process(name: str, start: Start, redis_url: str) -> None:
    host = HOSTS[name]
    view = start(host)
    killed = kill_a_holder(host) if host.replaces_workers else None
    take_turns(host, view, TTL_S, TTL_S + 0.1)

    # The lock from the import stays with the process that took it, which renews it. Its forks know that.
    importers = {note["pid"] for note in host.notes("keep")}
    for note in host.notes("enter") if importers else ():
        assert (note["kept"] == "LOST") == (note["pid"] not in importers)
    for pid in importers - {killed and killed["pid"]}:
        eventually(lambda pid=pid: view.claims(f"kept:{pid}")[0].remaining_s > KEPT_S - TTL_S)

    killed = killed or kill_a_holder(host)
    with holdfast.connect(redis_url) as hf, hf.lock("killed", timeout_s=60) as lease:
        assert lease.token > killed["token"]

    if "lazy-apps" in name:  # a worker that is still loading would miss the signal to stop
        eventually(lambda: len(host.notes("keep")) == 3)
    host.stop()
    assert "holdfast-renewer" not in host.log()  # as in a traceback
    # uWSGI's master runs no exit handlers.
    expiring = {killed["pid"], host.master.pid if name.startswith("uWSGI") else 0}
    if name in ("uvicorn, workers", "Django, ASGI"):  # uvicorn ends its workers by SIGTERM's default action
        expiring |= importers
    assert [pid for pid in importers - expiring if view.claims(f"kept:{pid}")] == []


@pytest.mark.slow
@pytest.mark.parametrize("name", LIMITS)
def test_a_time_limit_ends_a_holder_and_a_waiter_and_frees_the_lock(name: str, start: Start, redis_url: str) -> None:
    host, options, error = LIMITS[name]
    view = start(host)
    ttl_s = 600.0 if error else 1.5  # only a release frees the long lease
    with holdfast.connect(redis_url) as hf, hf.lock("taken", ttl_s=600):
        holder, waiter = host.send("held", ttl_s, stalled=True, **options), host.send("taken", ttl_s, **options)
        eventually(lambda: view.waiters("taken"))
        pid = host.wait_for("enter", holder)["pid"]
        if error:
            assert [host.wait_for("end", job)["error"] for job in (holder, waiter)] == [error, error]
        else:
            eventually(lambda: not is_running(pid))
        eventually(lambda: not view.claims("held") and not view.waiters("taken"))
    for lock in ("held", "taken"):
        check_turns(host, view, lock, [host.send(lock) for _ in range(2)])


@pytest.mark.slow
@pytest.mark.parametrize("name", ["gunicorn, sync", "gunicorn, gevent with preload", "Celery, prefork"])
def test_with_a_liveness_dir_a_killed_worker_passes_its_lock_on(
    name: str, start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOLDFAST_LIVENESS_DIR", str(tmp_path / "liveness"))
    host = HOSTS[name]
    view = start(host)
    os.kill(host.wait_for("enter", host.send("killed", 600.0, stalled=True))["pid"], signal.SIGKILL)
    eventually(lambda: not view.claims("killed"))
    take_turns(host, view, 600.0, 0.5)
    assert view.holders(f"kept:{host.master.pid}")


@pytest.mark.slow
def test_a_celery_process_that_is_replaced_gives_back_what_it_kept(start: Start) -> None:
    host = Celery(f"{CELERY} --max-tasks-per-child 1", needs="celery")
    view = start(host)
    kept = host.wait_for("end", host.send("sticky", task="keep"))
    host.finish(kept["job"], f"goodbye-{kept['pid']}")  # the application's handler for the end can still use locks
    eventually(lambda: not view.claims("sticky"))
    take_turns(host, view, 600.0, 0.0)
    pids = [note["pid"] for note in host.notes("enter")]
    assert len(set(pids)) == len(pids)
    assert view.holders(f"kept:{host.master.pid}")


@pytest.mark.slow
def test_a_django_view_whose_client_has_left_holds_its_lock_as_long_as_it_runs(start: Start) -> None:
    host = Server(f"{UVICORN} in_django:asgi", needs="uvicorn django", paths=VIEWS)
    view = start(host)
    for name in ("blocking", "async"):
        (host.folder / f"stall-{name}").touch()
        with contextlib.closing(host.request(f"/{name}", {"name": name, "lock": name, "ttl_s": 600})):
            host.wait_for("enter", name)
    if pytest.importorskip("django").VERSION >= (5, 0):  # older ones never cancel a view
        assert host.wait_for("end", "async")["error"] == "CancelledError"
        assert not view.claims("async")
    after = host.send("blocking")
    eventually(lambda: view.waiters("blocking"))
    host.resume("blocking")
    check_turns(host, view, "blocking", ["blocking", after])


OTHERS = {
    "Celery, max-tasks-per-child": test_a_celery_process_that_is_replaced_gives_back_what_it_kept,
    "Django, a client that disconnects": test_a_django_view_whose_client_has_left_holds_its_lock_as_long_as_it_runs,
}


def test_the_page_has_a_row_for_each_host_and_limit_that_is_tested_and_no_other() -> None:
    page = (ROOT / "tests" / "hosts" / "README.md").read_text("utf-8")
    rows = re.findall(r"^\| (?!host |---)(.+?) \| (.+?) \|", page, re.MULTILINE)
    names = [re.sub(r"`-*|\[|\]\(.*?\)", "", f"{host}, {mode}") for host, mode in rows]
    assert sorted(names) == sorted([*HOSTS, *LIMITS, *OTHERS])
