"""Every name that the documentation has ever shown can still be imported from the same module."""

from __future__ import annotations

import importlib
import subprocess
import sys

import pytest

NAMES = """
    holdfast.AcquireTimeout
    holdfast.Adaptive
    holdfast.Anchor
    holdfast.Backoff
    holdfast.Both
    holdfast.BoundedLoads
    holdfast.Change
    holdfast.Choose
    holdfast.ConsistentHash
    holdfast.DistributedLock
    holdfast.HashRing
    holdfast.HoldfastError
    holdfast.Jump
    holdfast.LeaseLost
    holdfast.Maglev
    holdfast.Misuse
    holdfast.MultiProbe
    holdfast.Node
    holdfast.OutcomeUnknown
    holdfast.Poll
    holdfast.Queue
    holdfast.Rendezvous
    holdfast.Server
    holdfast.ShardedStore
    holdfast.Spin
    holdfast.StaleToken
    holdfast.Unavailable
    holdfast.Unsupported
    holdfast.aio
    holdfast.aio.ShardedStore
    holdfast.connect
    holdfast.contract.Capabilities
    holdfast.core.assignment.Assignment
    holdfast.core.chronicle.Change
    holdfast.core.election.Candidate
    holdfast.core.election.Leader
    holdfast.core.membership.Participant
    holdfast.core.recipe.LockOptions
    holdfast.core.roster.Member
    holdfast.core.roster.MemberEvent
    holdfast.engines.postgres.Postgres
    holdfast.engines.postgres.target.Postgres
    holdfast.fence
    holdfast.hooks
    holdfast.hooks.Event
    holdfast.hooks.log_events
    holdfast.hooks.opentelemetry
    holdfast.hooks.prometheus
    holdfast.integrations.apscheduler.LeaderOnly
    holdfast.integrations.celery.current_lease
    holdfast.integrations.celery.locked
    holdfast.integrations.celery_beat.LeaderScheduler
    holdfast.integrations.sqlalchemy.Fenced
    holdfast.integrations.sqlalchemy.execute_fenced
    holdfast.integrations.starlette.client
    holdfast.integrations.starlette.exception_handlers
    holdfast.integrations.starlette.lifespan
    holdfast.lab.checkers.check_file
    holdfast.lab.doctor.machine.watch_pauses
    holdfast.lab.history.Writer
    holdfast.model.CellSnapshot
    holdfast.placement
    holdfast.placement.EnvoyRing
    holdfast.placement.Ketama
    holdfast.placement.Placement
    holdfast.placement.envoy_maglev
    holdfast.placement.envoy_ring_hash
    holdfast.placement.from_dict
    holdfast.placement.hash_key
    holdfast.placement.kernel
    holdfast.placement.ketama_libmemcached
    holdfast.placement.ketama_twemproxy
    holdfast.placement.make
    holdfast.placement.nodes_file.load
    holdfast.placement.plan
    holdfast.placement.plan.Plan
    holdfast.store.admin.StoreAdmin
    holdfast.store.map.StoreMap
    holdfast.store.operations.Entry
    holdfast.sync.Cell
    holdfast.sync.Client
    holdfast.sync.Election
    holdfast.sync.Group
    holdfast.sync.Health
    holdfast.sync.Leadership
    holdfast.sync.Lease
    holdfast.sync.Lock
    holdfast.sync.OpenCell
    holdfast.sync.PartitionLease
    holdfast.sync.Partitions
    holdfast.sync.RWLock
    holdfast.sync.Share
    holdfast.sync.StickyLease
    holdfast.testing
    holdfast.testing.threads.Clock
    holdfast.testing.threads.FakeClient
"""

RETURNED = """
    holdfast.lab.doctor.Report
    holdfast.lab.doctor.machine.Pauses
    holdfast.store.admin.NodeStatus
    holdfast.store.admin.Planned
    holdfast.store.admin.Status
"""
"""The types that functions of these modules return. Programs import them for annotations."""


@pytest.mark.parametrize("name", NAMES.split() + RETURNED.split())
def test_a_documented_name_can_be_imported(name: str) -> None:
    module, _, attribute = name.rpartition(".")
    try:
        importlib.import_module(name)
    except ImportError:
        assert hasattr(importlib.import_module(module), attribute)


def test_a_moved_name_can_be_reached_without_importing_its_old_module() -> None:
    names = [name for name in NAMES.split() if name.startswith(("holdfast.core.", "holdfast.store."))]
    program = ["import holdfast", "holdfast.connect, holdfast.ShardedStore", *names]
    program += ["assert not hasattr(holdfast.core, 'misspelled')"]
    ran = subprocess.run([sys.executable, "-c", "\n".join(program)], capture_output=True, text=True, check=False)
    assert (ran.returncode, ran.stderr) == (0, "")
