"""Threads may use a placement at the same time, with both kernels."""

import ctypes
import os
import random
import sys
import sysconfig
import threading
import time
from array import array
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from holdfast.lab.servers import eventually
from holdfast.placement import _kernel
from tests.support.kernels import both, each_kernel, lookup, names_of, needs_c, ring_of


@contextmanager
def beside(work: Callable[[], object], count: int = 1) -> Iterator[list[BaseException]]:
    """Do this over and over in other threads; what they raise."""
    done, failures = threading.Event(), list[BaseException]()

    def again() -> None:
        try:
            while not done.is_set():
                work()
        except BaseException as failure:
            failures.append(failure)

    threads = [threading.Thread(target=again) for _ in range(count)]
    usual = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        for thread in threads:
            thread.start()
        yield failures
    finally:
        done.set()
        for thread in threads:
            thread.join()
        sys.setswitchinterval(usual)


@each_kernel
def test_readers_beside_a_writer_see_one_state_or_the_next(kernel: Any) -> None:
    names = names_of(4)
    rings = [ring_of(kernel, names[:3]), ring_of(kernel, names)]
    some = [f"key-{index}" for index in range(3000)]
    view = lookup(kernel, rings[0], names)
    tables = [kernel.Table(ring, names, None, None) for ring in rings]
    answers = [lookup(kernel, ring, names).locate(some) for ring in rings]
    assert answers[0] != answers[1]

    def read() -> None:
        assert view.locate(some) in answers
        for index in range(0, 3000, 100):
            assert view.get_node(some[index]) in (answers[0][index], answers[1][index])

    with beside(read, 2) as failures:
        for turn in range(3000):
            view._table = kernel.Table(rings[turn % 2], names, None, [turn]) if turn % 3 else tables[turn % 2]
            if turn % 100 == 0:
                time.sleep(0)
    assert not failures


if sysconfig.get_config_var("Py_GIL_DISABLED") and _kernel.NAME == "c":  # free-threaded Python

    def test_threads_that_look_up_keys_write_to_nothing_that_they_share() -> None:
        """Otherwise two threads would take longer than one."""
        compiled, _ = both(3)
        some = [f"key-{index}" for index in range(3000)]
        shared = [id(compiled._table), *map(id, set(compiled.locate(some)))]
        shared.append(id(compiled))
        counts = [ctypes.c_ssize_t.from_address(address + 16) for address in shared]  # the field ob_ref_shared

        def read() -> None:
            for key in some:
                compiled.get_node(key)

        with beside(read, 2) as failures:
            time.sleep(0.01)
            seen = {tuple(count.value for count in counts) for _ in range(100_000)}
        assert not failures
        assert len(seen) == 1

    def test_a_forked_child_can_change_a_placement_that_other_threads_were_reading() -> None:
        compiled, _ = both(3)
        table = compiled._table
        with beside(lambda: compiled.get_node("key"), 3) as failures:
            for _ in range(30):
                child = os.fork()
                if child == 0:
                    compiled._table = table
                    os._exit(7)
                assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
        assert not failures


@needs_c
def test_a_list_that_changes_while_it_is_looked_up_does_no_harm() -> None:
    compiled, _ = both(20)
    some = [f"key-{index}" * (1 + index % 30) for index in range(200_000)]
    chance = random.Random(3)

    def change() -> None:
        size = chance.randrange(len(some) or 1)
        del some[size:]
        some.extend(f"other-{chance.random()}" * chance.randint(1, 30) for _ in range(20_000 - size // 20))

    with beside(change) as failures:
        for _ in range(15):
            assert set(compiled.locate(some)) <= set(names_of(20))
    assert not failures


@needs_c
@pytest.mark.parametrize("kind", ["integers", "texts", "long texts"])
def test_a_large_batch_lets_other_threads_run(kind: str) -> None:
    compiled, _ = both()
    batches: dict[str, Callable[[], Any]] = {
        "integers": lambda: array("q", range(3_000_000)),
        "texts": lambda: [f"user:{index}" for index in range(500_000)],
        "long texts": lambda: [f"{index}" * 1_000_000 for index in range(30, 60)],
    }
    batch = batches[kind]()
    ticks = [0]

    def tick() -> None:
        ticks[0] += 1
        time.sleep(0.0001)

    def ticks_meanwhile() -> bool:
        before = ticks[0]
        compiled.locate_slots(batch)
        return ticks[0] > before

    with beside(tick) as failures:
        while not ticks[0]:
            time.sleep(0.001)
        sys.setswitchinterval(60)  # from here on, threads run only when others let them
        try:
            eventually(ticks_meanwhile)  # it may find no processor while one batch lasts
        finally:
            sys.setswitchinterval(1e-5)
    assert not failures
