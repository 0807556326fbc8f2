"""Pickles name the Celery integration by its public module, which every release has."""

import pickle

import pytest

import holdfast
from holdfast.integrations.celery import current_lease, locked, queued_once


@pytest.mark.parametrize("function", [current_lease, locked, queued_once])
def test_a_function_is_pickled_under_the_public_module(function):
    pickled = pickle.dumps(function, protocol=0)
    assert pickled.startswith(b"choldfast.integrations.celery\n")
    assert pickle.loads(pickled) is function


def test_the_task_class_belongs_to_the_public_module():
    with holdfast.connect("memory://") as hf:
        assert queued_once(hf, "key").__module__ == "holdfast.integrations.celery"
