"""The signatures of tasks' functions, which Celery checks and which fill the placeholders in names."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Return a signature even if its annotations name a class that only type checkers import."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def correct_signature(task: Any) -> None:
    """Drop ``self`` from the signature that a bound task's wrapper, as for ``autoretry_for``, copies from `locked`."""
    if inspect.isfunction(run := task.run) and hasattr(run, "__signature__"):
        method = inspect.unwrap(run, stop=inspect.ismethod)
        if getattr(method, "__self__", None) is task:
            vars(run)["__signature__"] = signature_of(method)
