# SPDX-License-Identifier: Apache-2.0
"""Users' classes around a change of leader, and at a follower."""

from __future__ import annotations

from pathlib import Path

from dthreading.wire import messages as wire
from replicas.paxos.messages import Accepted
from tests.replicas.replica.harness import other_than
from tests.replicas.replica.test_executor import DATA, Boxes
from tests.replicas.replica.test_executor_timers import TIMED, run_for


def test_method_that_is_called_before_a_new_leader_serves_runs_once_it_does(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path)
    former, boxes.at = boxes.at, other_than(boxes.at)
    boxes.send(boxes.at, 2, wire.Resume(boxes.session, b"nonce 1"))
    boxes.pass_ms(200)
    boxes.held = {Accepted}
    boxes.replicas[former].paxos.hand_over(boxes.at)
    boxes.deliver_all()
    successor = boxes.replicas[boxes.at]
    assert (successor.paxos.leads, successor.is_ready_leader) == (True, False)
    boxes.call(0, "call", "put", "a", connection=2)
    boxes.held = set()
    boxes.deliver_all()
    boxes.call(1, "look", "all", connection=2)
    boxes.run()
    assert boxes.answers(2)[1] == ["a"]


def test_method_that_a_follower_forwards_takes_one_entry(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path)
    follower = other_than(boxes.at)
    boxes.send(follower, 2, wire.Resume(boxes.session, b"nonce 1"))
    machine = boxes.replicas[boxes.at].machine
    before = machine.applied
    boxes.send(follower, 2, wire.Call(boxes.session, 0, 1, 1, "call", ("put", DATA.dumps(["a"])), False))
    boxes.run()
    boxes.pass_ms(200)
    assert (list(boxes.answers(2)), machine.applied) == ([0], before + 1)
    assert not boxes.replicas[follower].clients.pending


def test_leader_that_leads_again_has_forgotten_its_former_timers(tmp_path: Path) -> None:
    """Their objects may be gone."""
    boxes = Boxes(tmp_path, TIMED)
    boxes.call(0, "call", "ring_in", 0.3)
    boxes.run()
    first = boxes.replicas[boxes.at]
    first.paxos.hand_over()
    run_for(boxes, 500)
    assert first.wake_ms > boxes.now_ms + 20
    boxes.replicas[boxes.leader()].paxos.hand_over(boxes.at)
    boxes.pass_ms(100)
    assert first.is_ready_leader
    boxes.call(1, "call", "wait")
    run_for(boxes, 100)
    assert boxes.answers()[1] == 1
