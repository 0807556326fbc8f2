"""The threads of a blocking router's hedged calls."""

import contextvars
import gc
import subprocess
import sys
import threading
import weakref

from holdfast import HashRing, Router
from holdfast.lab.servers import eventually


def hedging_router() -> Router:
    return Router(HashRing(["a", "b"]), repeatable=True, hedge_s=600)


def wait_for_idle_thread(router: Router) -> None:
    eventually(lambda: router._threads._workers._idle)


def test_a_reused_thread_has_only_the_context_of_its_caller() -> None:
    router = hedging_router()
    request = contextvars.ContextVar("request", default="none")

    def send(_: str) -> tuple[threading.Thread, str]:
        seen = request.get()
        request.set("left by send")
        return threading.current_thread(), seen

    first = contextvars.Context()
    first.run(request.set, "first")
    thread, seen = first.run(router.call, 1, send)
    assert seen == first[request] == "first"
    wait_for_idle_thread(router)
    assert router.call(1, send) == (thread, "none")


def test_no_call_waits_for_the_thread_of_another() -> None:
    router = hedging_router()
    assert router.call(1, lambda _: router.call(1, lambda _: "inner")) == "inner"


def test_an_idle_thread_keeps_no_result_alive_and_ends_with_its_router() -> None:
    class Reply:
        def __init__(self, _: str) -> None:
            self.thread = threading.current_thread()

    router = hedging_router()
    reply = router.call(1, Reply)
    thread = reply.thread
    reference = weakref.ref(reply)
    wait_for_idle_thread(router)
    del reply
    gc.collect()
    assert reference() is None
    assert thread.is_alive()
    del router
    gc.collect()
    thread.join(30)  # less than a thread stays idle
    assert not thread.is_alive()


def test_a_forked_child_and_an_exit_handler_get_their_answers() -> None:
    program = """
import atexit, os, time
atexit.register(lambda: print(router.call(1, lambda node: "at exit")))
import holdfast

router = holdfast.Router(holdfast.HashRing(["a"]), repeatable=True, hedge_s=600, timeout_s=30)
router.call(1, str)
while not router._threads._workers._idle:
    time.sleep(0.01)
if os.fork() == 0:
    try:
        print(router.call(1, lambda node: "child"), flush=True)
    finally:
        os._exit(0)
os.wait()
print(router.call(1, lambda node: "parent"))
"""
    printed = subprocess.check_output([sys.executable, "-W", "ignore", "-c", program], text=True, timeout=120)
    assert printed.splitlines() == ["child", "parent", "at exit"]
