# SPDX-License-Identifier: Apache-2.0
"""Shutting a replica down on a signal. tests/replicas/test_cli.py has the errors at startup."""

from __future__ import annotations

import asyncio
import signal
from unittest.mock import AsyncMock, Mock

import pytest

from dthreading.wire.messages import MoveOn
from replicas.daemon import lifecycle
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
