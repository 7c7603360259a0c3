# SPDX-License-Identifier: Apache-2.0
"""A replica frees its old state after it has installed a peer's snapshot."""

import gc
import weakref
from collections.abc import Iterator

import pytest

from replicas.daemon.health_check import CHECK_S
from replicas.daemon.metrics.readings import MetricsReader
from replicas.machine.core import Machine
from replicas.paxos.values import Ballot
from replicas.storage import SnapshotHeader
from tests.replicas.daemon.harness import Running


@pytest.fixture
def follower(forming: Running, running: Running) -> Iterator[Running]:
    """One of three members, with its periodic check running. The others never start."""
    configuration = running.daemon.core.paxos.configuration
    (member,) = configuration.members
    addresses = enumerate(forming.daemon.options.cluster, 1)
    members = tuple(member._replace(id=number, address=str(address)) for number, address in addresses)
    forming.loop.call(forming.daemon.on_formed, configuration._replace(members=members))
    thresholds = gc.get_threshold()
    forming.health.start()
    yield forming
    forming.health.close()
    gc.unfreeze()
    gc.set_threshold(*thresholds)


def install(follower: Running, slot: int) -> weakref.ref[object]:
    """Hands over a state of that slot, frozen as if it had been loaded. Returns a reference to its registry."""
    configuration = follower.daemon.core.paxos.configuration
    machine = Machine(configuration)
    machine.applied = slot
    gc.freeze()
    header = SnapshotHeader(slot, configuration, 0, machine.digest, Ballot(1, 2))
    follower.loop.call(follower.daemon.snapshot_installed, header, machine)
    return weakref.ref(machine.registry)


def test_replaced_state_is_freed_although_metrics_have_counted_it(follower: Running) -> None:
    figures = MetricsReader(follower.daemon, follower.health)
    old = install(follower, 10)
    follower.loop.run_until_complete(figures.read())
    new = install(follower, 20)
    follower.loop.advance(CHECK_S)
    assert old() is None
    assert new() is follower.daemon.core.machine.registry


def test_state_of_outdated_snapshot_is_freed(follower: Running) -> None:
    install(follower, 20)
    follower.loop.advance(CHECK_S)
    outdated = install(follower, 10)
    follower.loop.advance(CHECK_S)
    assert outdated() is None


def test_replaced_state_is_freed_after_its_last_reader_has_finished(follower: Running) -> None:
    old = install(follower, 10)
    readers = [old()]
    install(follower, 20)
    follower.loop.advance(CHECK_S)
    readers.clear()
    for _ in range(2):
        follower.loop.advance(CHECK_S)
    assert old() is None
