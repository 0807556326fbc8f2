"""The status of an engine as JSON, for ``holdfast status --json`` and for the console."""

import itertools
import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any

from ...model import DONE, MARK, ClaimView, Snapshot
from .holders import is_waiting, limit_of
from .listing import is_end_known, may_include_wait
from .members import MemberStatus
from .overview import Overview
from .partitions import PartitionsStatus
from .recovery_delay import DelayStatus


def document(view: Overview, everything: bool = False) -> dict[str, Any]:
    """Return ``view`` as a dict for JSON. With ``everything``, it has the owner of each partition."""
    return {
        "elections": [
            {
                "name": election.name,
                "leader": election.leader
                and {
                    **member_as_dict(election.leader),
                    "since_s": election.since_s and round(election.since_s, 3),
                    "state": election.state,
                    "payload": text(election.payload),
                },
                "candidates": [member_as_dict(member) for member in election.candidates],
            }
            for election in view.elections
        ],
        "groups": [
            {"name": group.name, "members": [member_as_dict(member) for member in group.members]}
            for group in view.groups
        ],
        "partitions": [partitions_as_dict(partitions, everything) for partitions in view.partitions],
        "locks": [_listed_lock(snapshot, view) for snapshot in view.locks],
        "failovers": [
            {
                "kind": failover.kind,
                "name": failover.name,
                "at": round(failover.at, 3),
                "what": failover.change.what,
                "why": failover.change.why,
                "by": failover.change.by,
                "took_s": failover.took_s and round(failover.took_s, 3),
                "is_unfinished": failover.is_unfinished,
                "steps": [{"at": step.at, "what": step.what} for step in failover.change.steps],
            }
            for failover in view.failovers
        ],
        "pause": view.delay and delay_as_dict(view.delay, view.at),
    }


def delay_as_dict(delay: DelayStatus, now: float) -> dict[str, Any]:
    return {"why": delay.why, "until": round(delay.until, 3), "left_s": round(max(0.0, delay.until - now), 3)}


def claim_as_dict(claim: ClaimView) -> dict[str, Any]:
    return {
        "owner": claim.owner,
        "token": claim.token,
        "weight": claim.weight,
        "admitted": claim.admitted,
        "age_s": round(claim.age_s, 3),
        "held_s": round(claim.held_s, 3),
        "remaining_s": round(claim.remaining_s, 3),
        "id": claim.id,
    }


def member_as_dict(member: MemberStatus) -> dict[str, Any]:
    return {**claim_as_dict(member.claim), "health": member.health, "payload": text(member.claim.payload)}


def _listed_lock(snapshot: Snapshot, view: Overview) -> dict[str, Any]:
    return lock_as_dict(snapshot, times_waits=view.times_waits, shows_renewals=view.shows_renewals)


def lock_as_dict(snapshot: Snapshot, *, times_waits: bool = True, shows_renewals: bool = True) -> dict[str, Any]:
    # A record of `once` has its function's result, which may be personal data or a secret.
    has_results = snapshot.kind == MARK and snapshot.name.startswith(DONE)
    return {
        "kind": snapshot.kind,
        "name": snapshot.name,
        "capacity": snapshot.capacity,
        "limit": limit_of(snapshot),
        "holders": len(snapshot.admitted),
        "waiting": len(snapshot.waiting),
        "claims": [
            {
                **claim_as_dict(claim),
                "waits": is_waiting(snapshot, claim),
                "held_is_bound": may_include_wait(claim, times_waits=times_waits),
                "end_is_known": is_end_known(snapshot, shows_renewals=shows_renewals),
                "payload": "" if has_results else text(claim.payload),
            }
            for claim in snapshot.claims
        ],
    }


def partitions_as_dict(partitions: PartitionsStatus, everything: bool) -> dict[str, Any]:
    fields: dict[str, Any] = {
        "name": partitions.name,
        "count": partitions.count,
        "epoch": partitions.epoch,
        "members": [
            {
                "name": portion.name,
                "owner": portion.owner,
                "owned": portion.owned,
                "wanted": portion.wanted if partitions.epoch else None,
                "leaving": portion.leaving,
                "load": portion.load,
                "state": portion.state,
                "saves": portion.saves and {"saved_at": portion.saves.saved_at, "refused": portion.saves.refused},
                "claim": portion.member and {**claim_as_dict(portion.member.claim), "health": portion.member.health},
            }
            for portion in partitions.portions
        ],
        "handing_over": [partition.partition for partition in partitions.handed_over],
        "unowned": [partition.partition for partition in partitions.unowned],
        "held_back": [partition.partition for partition in partitions.held_back],
        "declined": {str(partition): list(names) for partition, names in partitions.declined.items()},
    }
    if everything:
        fields["places"] = [
            {
                "partition": partition.partition,
                "owner": partition.owner or None,
                "wanted": partition.wanted or None,
                "token": partition.claim.token if partition.claim else None,
                "load": partition.load,
            }
            for partition in partitions.places
        ]
    return fields


def text(payload: bytes) -> str:
    return payload.decode(errors="backslashreplace")


def document_pieces(view: Overview, everything: bool, pages: Iterable[Sequence[Snapshot]]) -> Iterator[str]:
    """Yield the text of ``status --json`` in pieces. ``view`` has the first page of locks, and ``pages`` the others."""
    # Programs take an entry of `elections` as proof that somebody takes part.
    view = replace(view, elections=tuple(election for election in view.elections if election.members))
    for number, (name, part) in enumerate(document(view, everything).items()):
        yield ("," if number else "{") + f"\n  {json.dumps(name)}: "
        if name != "locks":
            yield json.dumps(part, indent=2).replace("\n", "\n  ")
            continue
        separator = "["
        others = (_listed_lock(snapshot, view) for page in pages for snapshot in page)
        for lock in itertools.chain(part, others):
            yield separator + "\n    " + json.dumps(lock, indent=2).replace("\n", "\n    ")
            separator = ","
        yield "[]" if separator == "[" else "\n  ]"
    yield "\n}"
