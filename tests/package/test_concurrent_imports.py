"""Two threads that import a package and one of its modules at once do not wait for each other."""

import subprocess
import sys

PROGRAM = """
import threading, time
from concurrent.futures import ThreadPoolExecutor

import holdfast

begun = threading.Event()

def meet(frame, *_):
    if frame.f_globals.get("__name__") == "holdfast.aio" and not begun.is_set():
        begun.set()
        time.sleep(1)  # for the other thread to reach the package, and wait for it

threading.settrace(meet)
with ThreadPoolExecutor(2) as pool:
    package = pool.submit(__import__, "holdfast.aio")
    begun.wait()
    module = pool.submit(__import__, "holdfast.aio.client")  # as the unpickling of a client does
package.result()
module.result()
assert holdfast.aio.Client is holdfast.aio.client.Client and holdfast.aio.connect
"""


def test_the_asyncio_client_is_imported_while_another_thread_imports_its_package() -> None:
    result = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=50, check=False)
    assert result.returncode == 0, result.stderr
