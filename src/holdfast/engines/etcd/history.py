"""Questions that tell a restored etcd from one that has lost nothing, when revisions and terms show no difference."""

from collections.abc import Callable, Generator, Sequence
from typing import Any

from .errors import PermissionDenied, RevisionMissing
from .replies import KeyValue, checked
from .requests import EtcdRequest, KeyRange, attached_keys, get, txn

type LeaseProof = tuple[bytes, int]
"""A key, and a revision at which etcd has confirmed that the key was on a certain etcd lease."""

type Question = Generator[Sequence[EtcdRequest], list[Any], bool]

MOST_SUSPECTS = 100
"""How many keys are read to find a stray claim. etcd allows 128 actions in a transaction."""


def was_revoked(lease: int, proof: LeaseProof | None) -> Question:
    """Return whether etcd's history proves that a vanished lease has existed, so that no restore has removed it.

    Raises `Unavailable` if asking again may bring an answer.
    """
    if proof is None:
        return False
    key, revision = proof
    (reply,) = yield [txn([], [get(KeyRange(key), revision=revision)], reads=True)]
    if isinstance(reply, (RevisionMissing, PermissionDenied)):
        return False
    return any(found.lease == lease for found in checked(reply).responses[0].kvs)


def has_stray_claim(lease: int, unknown_claims: Callable[[Sequence[bytes]], list[bytes]]) -> Question:
    """Return whether a claim is on ``lease`` that the client does not know. ``unknown_claims`` selects such keys."""
    (reply,) = yield [attached_keys(lease)]
    suspects = unknown_claims(checked(reply))[:MOST_SUSPECTS]
    if not suspects:
        return False
    # Other threads enter and leave meanwhile, so a single read can show a claim that has been released since. A claim
    # is stray only if the client did not know it between two reads that both show it.
    first = yield from _read(suspects, lease)
    suspects = unknown_claims([found.key for found in first])
    if not suspects:
        return False
    second = yield from _read(suspects, lease)
    return bool(unknown_claims([found.key for found in second if found in first]))


def _read(keys: Sequence[bytes], lease: int) -> Generator[Sequence[EtcdRequest], list[Any], list[KeyValue]]:
    (reply,) = yield [txn([], [get(KeyRange(key)) for key in keys], reads=True)]
    return [found for response in checked(reply).responses for found in response.kvs if found.lease == lease]
