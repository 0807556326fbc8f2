"""Signal handlers may acquire and release locks in the middle of any call, on every shared engine."""

import gc
import subprocess
import sys
import threading

import pytest

import holdfast
from holdfast import Misuse
from tests.support.engines import SHARED
from tests.support.signal_handlers import use_in_handlers

pytestmark = pytest.mark.live


@pytest.mark.quick_on("postgres")
@pytest.mark.parametrize("engine", SHARED)
def test_a_handler_may_release_and_acquire_locks_in_the_middle_of_a_call(
    engine: str, request: pytest.FixtureRequest
) -> None:
    assert use_in_handlers(request.getfixturevalue(f"{engine}_url"), every=61) > 5
    gc.collect()  # warns of sockets that were left open


@pytest.mark.parametrize("ttl_s", [None, 30], ids=["the first session", "the session of another ttl_s"])
def test_a_finalizer_may_release_a_lock_in_the_thread_that_receives_zookeepers_replies(
    zookeeper_url: str, ttl_s: int | None
) -> None:
    """Python runs finalizers in any thread that collects garbage. This one could not receive the reply."""
    with holdfast.connect(zookeeper_url, patience_s=3600) as hf, holdfast.connect(zookeeper_url) as other:
        options = {"ttl_s": ttl_s} if ttl_s else {}
        lease, ended = hf.lock("x", **options).acquire(), threading.Event()

        def finalize(replies: object) -> None:
            lease.release()
            with pytest.raises(Misuse, match="but acquire them elsewhere"):
                hf.lock("y", **options).acquire()
            ended.set()

        link = hf.session.runtime.link
        session = (link._others[ttl_s] if ttl_s else link).session
        session.exchange([session.state.sync], finalize)
        ended.wait()
        with other.lock("x"), hf.lock("y"):
            pass


@pytest.mark.quick_on("quorum")
@pytest.mark.parametrize("engine", SHARED)
def test_the_first_use_of_a_client_imports_nothing(engine: str, request: pytest.FixtureRequest) -> None:
    """A signal handler that interrupts an import finds half of a module, and could not acquire a lock."""
    code = """
import sys, holdfast
hf = holdfast.connect(sys.argv[1])
before = set(sys.modules)
with hf.lock("x"):
    print(*sorted(set(sys.modules) - before))
"""
    command = [sys.executable, "-c", code, request.getfixturevalue(f"{engine}_url")]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout.split() == []
