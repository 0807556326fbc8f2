"""Which callables can be the job of a leader."""

import asyncio
import functools

import pytest

from holdfast import Misuse, testing


async def async_job(leadership):
    return "done"


class AsyncJob:
    async def __call__(self, leadership):
        return "done"


async def async_generator(leadership):
    yield


def generator(leadership):
    yield


def run_on_asyncio(job):
    async def main():
        async with testing.aio_client() as hf:
            return await hf.election("e").run(job)

    return asyncio.run(main())


def test_a_blocking_wrapper_of_an_async_function_is_a_job_for_threads():
    @functools.wraps(async_job)
    def job(leadership):
        return asyncio.run(async_job(leadership))

    with testing.client() as hf:
        assert hf.election("e").run(job) == "done"


def test_a_plain_wrapper_that_returns_the_coroutine_is_a_job_for_tasks():
    @functools.wraps(async_job)
    def job(leadership):
        return async_job(leadership)

    assert run_on_asyncio(job) == "done"


def test_an_object_with_an_async_call_method_is_a_job_for_tasks():
    assert run_on_asyncio(AsyncJob()) == "done"


@pytest.mark.parametrize("job", [generator, async_generator, AsyncJob(), None])
def test_a_job_that_a_thread_cannot_run_is_refused_before_the_block(job):
    with testing.client() as hf, pytest.raises(Misuse, match="job"):
        hf.election("e").running(job)
