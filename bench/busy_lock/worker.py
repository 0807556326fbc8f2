"""The processes of one subject on one source tree: ``python -m bench.busy_lock.worker FD ...``.

The program reads a pickled `Job` from standard input, forks a worker for each file descriptor, and kills the workers
when the input ends. A descriptor is a pipe to the bench or, over HTTP, a listening socket. Forking saves each of the
workers a second of imports.
"""

import contextlib
import importlib
import logging
import multiprocessing
import os
import pickle
import socket
import sys
from collections.abc import Callable, Sequence
from multiprocessing.connection import Connection

from . import tasks, threads
from .job import Job


def _work_of(job: Job) -> Callable[[int], None]:
    """Import what the workers need, and return what each does with its descriptor."""
    importlib.import_module(f"holdfast.engines.{job.setting.engine}")
    if job.setting.api == "http":
        from ..rush.sale import shop

        return lambda descriptor: shop.serve(tasks.selling(job), socket.socket(fileno=descriptor))
    serve = threads.serve if job.setting.api == "threads" else tasks.serve
    return lambda descriptor: serve(job, Connection(descriptor))


def _run(work: Callable[[int], None], descriptor: int, of_others: Sequence[int]) -> None:
    for other in of_others:
        os.close(other)  # or the bench would not notice that their worker has died
    work(descriptor)


def main(descriptors: Sequence[int]) -> None:
    logging.disable(logging.WARNING)
    work = _work_of(pickle.load(sys.stdin.buffer))
    context = multiprocessing.get_context("fork")
    with contextlib.ExitStack() as stack:
        for number, descriptor in enumerate(descriptors):
            worker = context.Process(target=_run, args=(work, descriptor, descriptors[number + 1 :]))
            worker.start()
            os.close(descriptor)
            stack.callback(worker.join)
            stack.callback(worker.kill)
        sys.stdin.buffer.read()


if __name__ == "__main__":
    main([int(word) for word in sys.argv[1:]])
