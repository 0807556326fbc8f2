"""The workload `batches` finds a bug against each rule of ``batched``. Without the bug, the seed passes."""

from collections.abc import Callable
from typing import Any

import pytest

from holdfast.aio.batched import _BatchLock
from holdfast.core.contention.local_queue import LocalQueue
from holdfast.core.group_commit import outcomes
from holdfast.core.group_commit.batch import ItemBatch
from holdfast.core.group_commit.calls import BatchedCall
from holdfast.core.locks import contended, queueing
from simulator.protocols import plan_of
from simulator.simulation import run
from tests.support.planting import rewrite

type Plant = Callable[[pytest.MonkeyPatch], None]


def a_failed_batch_is_retried(patch: pytest.MonkeyPatch) -> None:
    call = "batch.note_result(await self._call(batch.call_function))"
    retry = f"{call}; isinstance(batch._results, Exception) and await self._call(batch.call_function)"
    rewrite(patch, _BatchLock, "_run_batch", call, retry)


def a_taken_item_times_out(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, BatchedCall, "_gets_turn", "if item.keep(): raise", "raise")


def a_cancelled_item_is_not_withdrawn(patch: pytest.MonkeyPatch) -> None:
    right = "item.is_abandoned = True"
    rewrite(
        patch, BatchedCall, "_give_up", right, "if self._batch is None and not isinstance(error, Exception): return"
    )


def results_are_paired_in_reverse(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, outcomes, "paired", "return results", "return results[::-1]")


def one_callers_error_is_raised_in_all(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, outcomes, "_copy_for_caller", "return _wrapped(address, error)", "return error")


def callers_are_answered_before_the_release(patch: pytest.MonkeyPatch) -> None:
    call = "batch.note_result(await self._call(batch.call_function))"
    rewrite(patch, _BatchLock, "_run_batch", call, f"{call}; batch.end(None)")


def one_claim_serves_two_batches(patch: pytest.MonkeyPatch) -> None:
    async def call_for_each_item(batch: ItemBatch[Any]) -> list[object]:
        work = batch._leader.work
        return [(await work.function(batch.lease, (item.value,), *work.args))[0] for item in batch._items]

    patch.setattr(ItemBatch, "call_function", call_for_each_item)


def the_function_is_skipped(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, _BatchLock, "_run_batch", "await self._call(batch.call_function)", "[None] * len(batch._items)")


def only_two_callers_are_answered(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, ItemBatch, "end", "zip(items, answers, strict=True)", "zip(items[:2], answers)")


def items_get_no_turns(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LocalQueue, "give_turns", lambda *_: None)


def a_batch_takes_other_work(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, ItemBatch, "_take_items", " and caller.work == leader.work", "")


def a_batch_takes_one_item_too_many(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, ItemBatch, "_take_items", "max_size - 1", "max_size")


def a_leader_takes_its_place_for_the_lock(patch: pytest.MonkeyPatch) -> None:
    rewrite(patch, queueing, "wait_in_queue", "on_answer(status)", "return on_answer(status)")
    patch.setattr(contended, "wait_in_queue", queueing.wait_in_queue)


def failed_checks(seed: int) -> set[str]:
    verdicts = run(plan_of("batches", seed)).verdicts
    return {f"{verdict.name}: {violation.kind}" for verdict in verdicts for violation in verdict.violations}


@pytest.mark.parametrize(
    ("plant", "check"),
    [
        (a_failed_batch_is_retried, "batches: twice"),
        (a_taken_item_times_out, "batches: refused and ran"),
        (a_cancelled_item_is_not_withdrawn, "batches: left and ran"),
        (results_are_paired_in_reverse, "batches: wrong outcome"),
        (one_callers_error_is_raised_in_all, "batches: wrong outcome"),
        (the_function_is_skipped, "batches: never ran"),
        (callers_are_answered_before_the_release, "batches: before release"),
        (one_claim_serves_two_batches, "batches: shared claim"),
        (one_claim_serves_two_batches, "tokens: token twice"),
        (only_two_callers_are_answered, "batches: unanswered"),
        (items_get_no_turns, "agreement: waits for a free lock"),
        (a_batch_takes_other_work, "batches: other work"),
        (a_batch_takes_one_item_too_many, "batches: too large"),
        (a_leader_takes_its_place_for_the_lock, "admission: "),
    ],
)
def test_a_planted_bug_is_found(plant: Plant, check: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def shows_bug(seed: int) -> bool:
        return any(failed.startswith(check) for failed in failed_checks(seed))

    with monkeypatch.context() as patch:
        plant(patch)
        seed = next(filter(shows_bug, range(1, 26)), None)
    assert seed is not None
    assert failed_checks(seed) == set()
