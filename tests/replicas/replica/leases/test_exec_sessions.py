# SPDX-License-Identifier: Apache-2.0
"""Ending the sessions that a process had before it called exec()."""

import pytest

from dthreading.wire import messages as wire
from tests.replicas.replica.leases.harness import Clients


def test_open_after_exec_ends_previous_session() -> None:
    clients = Clients()
    clients.disconnects()
    clients.opens(8, stack=320)
    assert not clients.lives


@pytest.mark.parametrize(
    "who", ["the same program", "another process", "a process of its number", "another namespace", "a late one"]
)
def test_unrelated_open_does_not_end_session(who: str) -> None:
    """The holder is between two connections."""
    clients = Clients()
    clients.disconnects()
    clients.opens(
        6 if who == "a late one" else 8,
        stack=160 if who == "the same program" else 320,
        pid=2 if who == "another process" else 1,
        began=6 if who == "a process of its number" else 5,
        namespace="other" if who == "another namespace" else "test",
    )
    assert clients.lives


@pytest.mark.parametrize("where", ["here", "elsewhere"])
def test_open_from_cloned_machine_does_not_end_connected_session(where: str) -> None:
    clients = Clients()
    if where == "elsewhere":
        clients.disconnects()
        resume = wire.Resume(clients.holder, clients.core.machine.sessions[clients.holder].nonce)
        clients.group.send(clients.leader % 3 + 1, 70, resume)
    clients.opens(8, stack=320)
    assert clients.lives


def test_processes_that_have_come_and_gone_are_forgotten_but_not_the_holder() -> None:
    clients = Clients()
    for pid in range(10, 20):
        clients.opens(pid, stack=320, pid=pid)
        clients.group.send(clients.leader, pid, wire.Close(max(clients.core.machine.sessions)))
    assert len(clients.core._sessions.binder._exec_sessions._arrivals) < 8
    clients.disconnects()
    clients.opens(30, stack=320)
    assert not clients.lives


def test_process_opens_another_session_after_its_first_has_ended() -> None:
    clients = Clients()
    clients.group.send(clients.leader, 7, wire.Close(clients.holder))
    assert clients.opens(8) in clients.core.machine.sessions
