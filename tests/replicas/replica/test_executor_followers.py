# SPDX-License-Identifier: Apache-2.0
"""The followers among the leader's clients wait without log entries, and otherwise behave like logged waiters."""

from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from dthreading._system.nonces import marked
from dthreading.objects.bundling.bundler import pack
from dthreading.wire import messages as wire
from dthreading.wire.classes.call_formats import FOLLOW, digest_of
from replicas.classes.worker_messages import MAKING, WorkerFailed
from replicas.machine.log_commands import Delete
from replicas.machine.reports.metrics import Census
from replicas.objects.user_object import UserObject
from replicas.paxos.messages import Accepted
from replicas.replica.clients.quota_limits import QuotaLimits
from replicas.replica.core import PERIODIC_TASKS_MS
from tests.replicas.classes.harness import module_of
from tests.replicas.replica.harness import TTL_MS, other_than
from tests.replicas.replica.test_class_runner import DATA, Boxes
from tests.replicas.replica.user_classes import TEXT, until_done

FOLLOWER = 2
"""The connection of the following client."""


class Followed(Boxes):
    """A box that holds "a", and a second client at the leader, which waits for a change in its call slot 0."""

    def __init__(self, folder: Path, text: str = TEXT) -> None:
        super().__init__(folder, text)
        self.core = self.replicas[self.at]
        self.call(0, "call", "put", "a")
        self.run()
        self.follower = self.open(self.at, FOLLOWER)
        self.attach(self.at, FOLLOWER, self.follower, "Object", *self.made_of)
        self.follow(0)

    def follow(
        self, call_slot: int, *, at: int = 0, connection: int = FOLLOWER, method: str = "all", number: int = 1
    ) -> None:
        arguments = method, DATA.dumps([]), digest_of(DATA.dumps(["a"]))
        self.send(at or self.at, connection, wire.Call(self.follower, call_slot, number, 1, FOLLOW, arguments, False))
        self.run()

    def put(self) -> None:
        self.call(1, "call", "put", "b")
        self.run()

    def waiting(self) -> int:
        """The number of waiters at the first leader, on which all its reports must agree."""
        machine = self.core.machine
        census = Census(machine, None, 0)
        list(census.work())
        usage = machine.registry.usage_of("test")
        (count,) = {
            sum(shown["waiting"] for shown in machine.describe("locks")),
            sum(len(shown["waiters"]) for shown in machine.describe("locks")),
            sum(len(shown["waits"]) for shown in machine.describe("sessions")),
            sum(report.length for report in census.wait_queues),
            machine.describe("status")["waiting"],
            usage.waiters + usage.watchers,
        }
        return count


@pytest.fixture
def box(tmp_path: Path) -> Followed:
    return Followed(tmp_path)


def test_followers_are_listed_and_not_logged(box: Followed) -> None:
    box.pass_ms(100)  # the other replicas log their clocks
    before = box.core.machine.applied
    for call_slot in range(1, 50):
        box.follow(call_slot)
    assert box.waiting() == 50
    assert box.core.machine.describe("locks")[0]["waiters"][0]["operation"] == "follow(Box.all)"
    box.pass_ms(200)
    assert len({replica.machine.dump() for replica in box.replicas.values()}) == 1
    box.put()
    assert box.answers(FOLLOWER) == {call_slot: ["a", "b"] for call_slot in range(50)}
    assert (box.waiting(), box.core.machine.applied) == (0, before + 1)


@pytest.mark.parametrize(("answered", "returning", "at_once"), [(20, 20, 20), (20, 19, 0), (3, 1, 1)])
def test_returning_followers_are_gathered_briefly_if_many(
    box: Followed, answered: int, returning: int, at_once: int
) -> None:
    for call_slot in range(1, answered):
        box.follow(call_slot)
    box.put()
    for call_slot in range(answered, answered + returning):
        box.follow(call_slot)
    assert len(box.answers(FOLLOWER)) == answered + at_once
    assert at_once or box.core.wake_ms <= box.now_ms + PERIODIC_TASKS_MS
    box.pass_ms(PERIODIC_TASKS_MS)
    box.run()
    assert len(box.answers(FOLLOWER)) == answered + returning


def test_follower_waits_until_its_state_is_chosen(box: Followed) -> None:
    box.held = {Accepted}
    box.put()
    assert box.answers(FOLLOWER) == {}
    box.held = set()
    box.deliver_all()
    assert box.answers(FOLLOWER) == {0: ["a", "b"]}


def test_follower_gets_change_made_under_next_leader(box: Followed) -> None:
    box.core.hand_over()
    box.pass_ms(1_000)
    assert box.leader() != box.at
    assert box.waiting() == 1
    box.put()
    box.pass_ms(200)
    assert box.answers(FOLLOWER) == {0: ["a", "b"]}


@pytest.mark.parametrize("at_leader", [True, False])
def test_follower_that_reconnects_is_counted_once_and_answered(box: Followed, at_leader: bool) -> None:
    at = box.at if at_leader else other_than(box.at)
    box.core.client_gone(FOLLOWER)
    box.send(at, 3, wire.Resume(box.follower, b"nonce %d" % FOLLOWER))
    before = box.core.machine.applied
    box.follow(0, at=at, connection=3)
    assert (box.core.machine.applied == before) == at_leader
    assert box.waiting() == 1
    box.put()
    box.pass_ms(200)
    assert (box.answers(3), box.waiting()) == ({0: ["a", "b"]}, 0)


@pytest.mark.parametrize("closes", [True, False])
def test_follower_that_leaves_is_forgotten_at_once(box: Followed, closes: bool) -> None:
    box.send(box.at, FOLLOWER, wire.Close(box.follower) if closes else wire.Withdraw(box.follower, 0, 1, undo=True))
    assert box.waiting() == 0
    box.put()
    assert ["a", "b"] not in box.answers(FOLLOWER).values()


@pytest.mark.parametrize("limit", ["waiters_per_session_max", "waiters_per_namespace_max"])
def test_followers_count_for_quota(box: Followed, limit: str) -> None:
    box.core.quotas.limits = QuotaLimits(**{limit: 2})
    box.send(box.at, FOLLOWER, wire.Keepalive(box.follower, 1))
    box.follow(1)
    box.follow(2)
    box.pass_ms(2_000)
    assert (box.answers(FOLLOWER), box.waiting()) == ({2: "limit"}, 2)


def test_follower_acknowledges_item_of_its_call_slot(box: Followed) -> None:
    """The client's own `Acknowledge` may be lost with a replica, and is not repeated once the call slot is reused."""
    box.send(box.at, FOLLOWER, wire.Attach(box.follower, 2, "test", "jobs", "SimpleQueue", (), 0, True))
    box.send(box.at, FOLLOWER, wire.Call(box.follower, 1, 1, 2, "put", (False, b"job"), False))
    box.send(box.at, FOLLOWER, wire.Call(box.follower, 1, 2, 2, "get", (False,), False))
    assert box.received[FOLLOWER][-1].value == b"job"
    box.follow(1, number=3)
    assert box.waiting() == 2
    box.send(box.at, 1, wire.Attach(box.session, 2, "test", "jobs", "SimpleQueue", (), 0, True))
    box.send(box.at, FOLLOWER, wire.Close(box.follower))
    box.send(box.at, 1, wire.Call(box.session, 1, 1, 2, "qsize", (), False))
    assert box.received[1][-1] == wire.Reply(1, 1, wire.Status.OK, 0)


def test_followers_of_two_objects_with_same_number_are_both_forgotten(box: Followed) -> None:
    """Only a faulty client repeats a number."""
    box.send(box.at, FOLLOWER, wire.Attach(box.follower, 2, "test", "y", "Object", box.made_of, 0, True))
    arguments = "all", DATA.dumps([]), digest_of(DATA.dumps([]))
    box.send(box.at, FOLLOWER, wire.Call(box.follower, 0, 1, 2, FOLLOW, arguments, False))
    box.run()
    assert box.core.machine.sessions[box.follower].call_slots[0].number == 1, "the second is left to the log"
    box.send(box.at, FOLLOWER, wire.Close(box.follower))
    box.put()
    assert box.waiting() == 0


def test_follower_of_writing_method_is_refused(box: Followed) -> None:
    box.follow(1, method="put")
    assert (box.answers(FOLLOWER), box.waiting()) == ({1: "type"}, 1)


def test_follower_of_deleted_object_is_refused(box: Followed) -> None:
    box.send(box.at, 1, wire.Attach(box.session, 2, "test", "keeps the namespace", "Lock", (), 0, True))
    box.core.submit_own(Delete("test", "x"))
    box.pass_ms(200)
    assert (box.answers(FOLLOWER), box.waiting()) == ({0: "gone"}, 0)


def test_follower_of_quarantined_object_is_refused(box: Followed) -> None:
    with mock.patch.object(UserObject, "apply", side_effect=KeyError):
        box.put()
        box.pass_ms(200)
    assert (box.answers(FOLLOWER), box.waiting()) == ({0: "internal"}, 0)


def test_follower_sees_reset(box: Followed) -> None:
    box.send(box.at, 1, wire.Call(box.session, 1, 1, 1, "reset", (), False))
    box.run()
    assert (box.answers(FOLLOWER), box.waiting()) == ({0: []}, 0)


def test_follower_outlives_its_worker(box: Followed) -> None:
    ((_, worker),) = box.workers
    box.core.on_worker_message(worker, WorkerFailed(0, MAKING, "", "was killed"))
    box.put()
    assert box.answers(FOLLOWER) == {0: ["a", "b"]}


def test_follower_waits_through_failed_upgrade_and_removal_of_class(box: Followed, tmp_path: Path) -> None:
    def upgrade(version: int, statement: str) -> dict[int, Any]:
        number = box.made_of[0].removeprefix("written_").removesuffix(".Box")
        folder = tmp_path / str(version)
        folder.mkdir()
        with mock.patch("tests.replicas.classes.harness._numbers", iter([number])):  # the same name as before
            module = module_of(f"{TEXT}    def upgrade(self, version): {statement}\n", folder)
        program = pack(module.Box).program
        assert until_done(box, box.at, "add", "test", version, program.encode(), False)["done"]
        box.run()
        return box.answers(FOLLOWER)

    assert upgrade(2, "raise KeyError") == {}
    assert until_done(box, box.at, "remove", "test", box.made_of[0])["done"]
    assert upgrade(3, "self.items.append('c')") == {0: ["a", "c"]}


def test_follower_ends_grace_period_of_silent_member(tmp_path: Path) -> None:
    text = TEXT.replace("import reads", "import left, reads") + "    @left\n    def gone(self, who): pass\n"
    box = Followed(tmp_path, text)
    box.send(box.at, 3, wire.Open(marked(bytes(16), 1, 1), TTL_MS // 10, "test", "a member"))
    member = box.received[3][0].session
    box.attach(box.at, 3, member, "Object", *box.made_of)
    box.send(box.at, 3, wire.Attach(member, 2, "test", "lock", "Lock", (), 0, True))
    box.send(box.at, 3, wire.Call(member, 0, 1, 2, "acquire", (True, 1), False))
    box.send(box.at, 3, wire.Call(member, 1, 1, 1, "call", ("all", DATA.dumps([])), False))
    box.run()
    assert len(box.core.machine.sessions[member].holdings) == 2
    box.pass_ms(TTL_MS // 2)
    assert member not in box.core.machine.sessions


def test_waiting_followers_do_not_hold_up_those_that_were_put_off(
    box: Followed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replicas.replica.leases.reads.STARTED_MAX", 2)
    box.core.set_client_full(FOLLOWER, is_full=True)
    for call_slot in range(1, 5):
        box.follow(call_slot)
    box.core.set_client_full(FOLLOWER, is_full=False)
    box.deliver_all()
    assert box.waiting() == 5


def test_follow_with_the_number_of_a_running_write_does_not_make_it_a_read(box: Followed) -> None:
    """Only a faulty client repeats a number."""
    box.send(box.at, FOLLOWER, wire.Call(box.follower, 1, 1, 1, "call", ("put", DATA.dumps(["b"])), False))
    arguments = "all", DATA.dumps([]), digest_of(DATA.dumps(["a"]))
    box.send(box.at, FOLLOWER, wire.Call(box.follower, 1, 1, 1, FOLLOW, arguments, False))
    (run,) = box.core._leader.class_runner._records.values()
    assert run.calls[box.follower, 1, 1].reading is None
