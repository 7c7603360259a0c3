# SPDX-License-Identifier: Apache-2.0
"""Shutting a replica down on a signal. tests/replicas/test_cli.py has the errors at startup."""

import asyncio
import os
import signal
from collections.abc import Iterator
from unittest.mock import AsyncMock, Mock

import pytest

from dthreading.wire.messages import MoveOn
from replicas import lifecycle
from replicas.daemon.process.exits import on_hangup
from replicas.daemon.process.loop import Loop
from tests.cluster import Cluster


def test_sigterm_hands_leadership_over(three: Cluster) -> None:
    """A planned stop must not cost the group an election timeout."""
    leader = three.leader()
    with three.client(leader) as client:
        client.open()
        assert leader.stop() == 0
        client.expect(MoveOn)
    log = leader.log_text()
    assert "handing over" in log
    assert "stopped" in log
    assert three.leader() is not leader


def test_error_during_hand_over_is_reported() -> None:
    error = RuntimeError("a bug")
    reported = []
    with asyncio.Runner(loop_factory=Loop) as runner:
        loop = runner.get_loop()
        loop.set_exception_handler(lambda _, context: reported.append(context["exception"]))
        daemon = Mock(loop=loop, hand_over=AsyncMock(side_effect=error))
        runner.run(lifecycle._hand_over(daemon, asyncio.Event()))
    assert reported == [error]


@pytest.mark.deep
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_stops_single_replica_cleanly(one: Cluster, number: int) -> None:
    (node,) = one.nodes
    with one.client() as client:
        client.open()
        lock = client.attach("Lock", "a")
        client.call(lock, "acquire", True, 1)
        node.signal(number)
        assert node.wait() == 0
    node.start()
    three_sessions = node.ask("status")["sessions"]
    assert three_sessions == 1, "the session was not closed by the end of its replica"


def test_simultaneous_stop_of_all_replicas_exits_cleanly(three: Cluster) -> None:
    assert three.stop() == [0, 0, 0]


@pytest.fixture
def default_sighup() -> Iterator[None]:
    """Undoes nohup, under which the tests may run."""
    former = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, former)


@pytest.mark.usefixtures("default_sighup")
@pytest.mark.parametrize(("signals", "code"), [([signal.SIGHUP], -signal.SIGHUP), ([signal.SIGTERM, signal.SIGHUP], 0)])
def test_sighup_is_a_failure_for_supervisors_unless_sigterm_came_too(signals: list[int], code: int) -> None:
    with Cluster(1, memory=True) as cluster:
        node = cluster.leader()
        for number in signal.SIGSTOP, *signals, signal.SIGCONT:
            node.process.send_signal(number)
        assert node.process.wait(60) == code
        assert "stopped" in node.log_text()


@pytest.mark.usefixtures("default_sighup")
def test_sighup_does_not_stop_first_process_of_container(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = Mock()
    with monkeypatch.context() as patch:
        patch.setattr(os, "getpid", lambda: 1)
        on_hangup(loop, Mock())
    loop.add_signal_handler.assert_not_called()
