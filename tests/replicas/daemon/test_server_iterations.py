# SPDX-License-Identifier: Apache-2.0
"""The daemon's iterations, on a manual clock: when the next is due, and when there are no more."""

from unittest.mock import Mock, patch

import pytest

from replicas.daemon.process.exits import ExitCode
from replicas.daemon.server import PAUSE_S
from tests.replicas.daemon.harness import Running


def test_work_in_slices_goes_on_without_waiting_for_a_timer(running: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    daemon, loop = running.daemon, running.loop
    daemon._run_once()
    assert loop.sockets.alarm_s > loop.time() + PAUSE_S
    monkeypatch.setattr(type(daemon.core), "wants_iteration", True)
    daemon._run_once()
    assert loop.sockets.alarm_s == loop.time() + PAUSE_S


@pytest.mark.parametrize(("linked", "leads_others"), [([], False), ([2], True)])
def test_lone_leader_may_sync_its_log_in_the_event_loop(
    running: Running, linked: list[int], leads_others: bool
) -> None:
    """Only a leader with followers has heartbeats to send meanwhile."""
    with patch.object(running.daemon, "peers", Mock(linked=linked)):
        assert running.daemon._leads_others() is leads_others


@pytest.mark.parametrize("is_halted", [False, True])
def test_removal_stops_a_replica_unless_it_is_stopping_already(running: Running, is_halted: bool) -> None:
    daemon = running.daemon
    if is_halted:
        daemon.halt()
    daemon.on_removed("it was removed")
    assert (daemon.failure and daemon.failure.code) == (None if is_halted else ExitCode.REMOVED)


def test_iteration_before_the_group_has_formed_does_nothing(forming: Running) -> None:
    forming.daemon._run_once()
    assert (forming.daemon.core, forming.daemon.failure) == (None, None)
