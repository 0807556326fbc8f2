"""Programs that use `batched`: a sale, and what Python's hosts and tools do to it."""

import gc
import os
import pickle
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

import holdfast

posix_only = pytest.mark.skipif(os.name == "nt", reason="forks and gevent are tested on POSIX only")


class SoldOut(Exception):
    pass


def double(lease, items):
    return [2 * item for item in items]


def test_a_sale_sells_out_exactly(client):
    @client.batched("stock:{product}")
    def sell(lease, buyers, product):
        cell = client.cell(f"sold:{product}").open(lease)
        sold = int(cell.value or 0)
        cell.put(b"%d" % min(25, sold + len(buyers)))
        return [(buyer, unit) if unit < 25 else SoldOut(buyer) for unit, buyer in enumerate(buyers, sold)]

    def buy(buyer):
        try:
            return sell(buyer, "tea")
        except SoldOut as error:
            return error.args[0], None

    with ThreadPoolExecutor(10) as pool:
        receipts = [*pool.map(buy, range(40))]
    assert [buyer for buyer, _ in receipts] == [*range(40)]
    assert sorted(unit for _, unit in receipts if unit is not None) == [*range(25)]


def test_call_can_be_patched_and_a_decorated_function_can_be_tested_alone(client):
    batched = client.batched("x")
    with mock.patch("holdfast.Batched.call", return_value="patched"):
        assert batched.call(double, 1) == "patched"
    assert batched.call(double, 1) == 2
    assert batched(double).__wrapped__(mock.Mock(), (1, 2)) == [2, 4]


def test_the_thread_of_a_batch_ends_when_its_client_is_dropped(url):
    hf = holdfast.connect(url)
    thread = hf.batched("x").call(lambda lease, items: [threading.current_thread()], 1)
    dropped = weakref.ref(hf)
    del hf
    for _ in range(300):  # less than the minute after which an idle thread ends anyway
        gc.collect()
        thread.join(0.1)
        if not thread.is_alive():
            break
    assert dropped() is None
    assert not thread.is_alive()


def test_a_pickled_batched_keeps_its_options(client, other):
    copy = pickle.loads(pickle.dumps(client.batched("x", timeout_s=0)))
    with other.lock("x"), pytest.raises(holdfast.AcquireTimeout):
        copy.call(double, 1)
    assert copy.call(double, 1) == 2


def test_a_process_pool_gets_a_decorated_function_and_a_batched(script):
    source = """
        import holdfast, multiprocessing

        hf = holdfast.connect()

        def double(lease, items):
            return [2 * item for item in items]

        @hf.batched("x")
        def triple(lease, items):
            return [3 * item for item in items]

        if __name__ == "__main__":
            with multiprocessing.get_context("spawn").Pool(1) as pool:
                print(pool.apply(triple, [1]), pool.apply(hf.batched("x").call, [double, 1]))
    """
    assert script(source) == "3 2\n"


@posix_only
def test_a_forked_child_has_no_items_of_its_parent_and_runs_its_own(script):
    source = """
        import holdfast, os, signal, threading, time

        hf = holdfast.connect()
        ran = []

        @hf.batched("{name}")
        def record(lease, items, name):
            ran.extend(items)
            return items

        record("before", "x")  # leaves an idle thread, which the child lacks
        with holdfast.connect().lock("x"):
            waiter = threading.Thread(target=record, args=("parent", "x"))
            waiter.start()
            while not hf.lock("x").waiters():
                time.sleep(0.01)
            if not (child := os.fork()):
                signal.alarm(40)
                record("child", "x")
                print(ran, flush=True)
                os._exit(0)
        waiter.join()
        assert os.waitpid(child, 0)[1] == 0
        print(ran)
    """
    assert script(source) == "['before', 'child']\n['before', 'parent']\n"


@posix_only
def test_greenlets_share_batches_and_one_that_is_killed_harms_no_other(script, redis_url):
    source = """
        import gevent.monkey
        gevent.monkey.patch_all()
        import holdfast

        batches = []

        def double(lease, items):
            batches.append(items)
            gevent.sleep(0.01)
            return [2 * item for item in items]

        with holdfast.connect() as hf, holdfast.connect() as other:
            with other.lock("x"):
                buyers = [gevent.spawn(hf.batched("x").call, double, item) for item in range(20)]
                while not other.lock("x").waiters():
                    gevent.sleep(0.01)
                buyers.pop(0).kill()
            assert [buyer.get() for buyer in buyers] == [*range(2, 40, 2)]
        assert sorted(sum(batches, ())) == [*range(1, 20)]
        assert len(batches) < 19
    """
    script(source, HOLDFAST_URL=redis_url)


@posix_only
def test_ctrl_c_ends_a_program_whose_batch_hangs_and_leaves_its_lock_to_expire(script, redis_url):
    source = """
        import holdfast, signal, threading

        def hang(lease, items):
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            threading.Event().wait()

        signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits an ignored SIGINT
        try:
            holdfast.connect().batched("x", ttl_s=600).call(hang, 1)
        except KeyboardInterrupt:
            print("interrupted")
    """
    assert script(source, HOLDFAST_URL=redis_url) == "interrupted\n"
    with holdfast.connect(redis_url) as hf:
        assert hf.lock("x").try_acquire() is None
