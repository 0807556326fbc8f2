"""Provokes a message, and takes the cure out of its text."""

import re

import pytest

import holdfast
from holdfast.doctor import judge
from holdfast.doctor.findings import Finding
from holdfast.engines import engine_for
from holdfast.engines.common.facts import read_facts


def lock(url: str, namespace: str = "", patience_s: float = 60) -> None:
    with holdfast.connect(url, namespace=namespace, patience_s=patience_s) as client:
        client.lock("x").acquire().release()


def refusal(url: str, namespace: str = "") -> str:
    """Return the message with which a lock is refused."""
    with pytest.raises(holdfast.HoldfastError) as refused:
        lock(url, namespace, patience_s=3)  # some refusals are retried
    return str(refused.value)


def part(pattern: str, message: str) -> str:
    """Return what the first group of ``pattern`` matches in ``message``."""
    found = re.search(pattern, message)
    assert found, message
    return found[1]


def findings(url: str, namespace: str = "") -> dict[str, Finding]:
    """Return the doctor's findings by the names of their checks."""
    facts = read_facts(engine_for(url, namespace), timeout_s=30, measure_s=0)
    return {finding.check: finding for finding in judge(facts)}
