"""Counts the bytecodes of a free lock with a new name and a timeout: ``python -m tests.support.bytecodes URL``.

It prints JSON: for each API and each kind of settings, the bytecodes of each function. It needs a process of its own,
because a lock does more in one that has loaded trio, for example.
"""

import asyncio
import contextlib
import gc
import json
import os
import sys
import tempfile
import uuid
from collections import Counter

import holdfast
from holdfast import aio, hooks

TRIES = 40
"""The cheapest of so many locks stands. The others may include a first use, a renewal, or a look at the server."""

OURS = os.path.dirname(holdfast.__file__) + os.sep
GENERATED = "<string>"
"""The file name of the methods that Python writes for dataclasses and named tuples."""


@contextlib.contextmanager
def counting():
    """Yield the bytecodes that each function of holdfast executes in this thread.

    Those of Python's library and of other packages are left out, so that their versions do not matter.
    """
    counts = Counter()

    def on_call(frame, *_):
        author = frame.f_back if frame.f_code.co_filename == GENERATED else frame
        if not author.f_code.co_filename.startswith(OURS):
            return None
        function = f"{author.f_code.co_filename.removeprefix(OURS)} {author.f_code.co_qualname}"

        def on_step(frame, event, _):
            counts[function] += event == "opcode"
            return on_step

        frame.f_trace = on_step  # first, or Python does not instrument the code that is already running
        frame.f_trace_opcodes = True
        return on_step

    former = sys.gettrace()
    sys.settrace(on_call)
    try:
        yield counts
    finally:
        sys.settrace(former)


def blocking(url, options):
    tries = []
    with holdfast.connect(url, **options) as client:
        for _ in range(TRIES):
            with counting() as counts, client.lock(f"order:{uuid.uuid4()}", timeout_s=600):
                pass
            tries.append(counts)
    return min(tries, key=Counter.total)


async def on_asyncio(url, options):
    tries = []
    async with aio.connect(url, **options) as client:
        for _ in range(TRIES):
            with counting() as counts:
                async with client.lock(f"order:{uuid.uuid4()}", timeout_s=600):
                    pass
            tries.append(counts)
    return min(tries, key=Counter.total)


def main(url):
    gc.disable()  # a collection would run the finalizers of earlier locks
    found = {}
    with tempfile.TemporaryDirectory() as folder:
        production = {"fail_fast_s": 2, "liveness_dir": folder, "hooks": [hooks.prometheus()]}
        for settings, options in {"plain": {}, "production": production}.items():
            found[f"blocking, {settings}"] = blocking(url, options)
            found[f"asyncio, {settings}"] = asyncio.run(on_asyncio(url, options))
    print(json.dumps({path: dict(counts.most_common()) for path, counts in found.items()}, indent=2))


if __name__ == "__main__":
    main(sys.argv[1])
