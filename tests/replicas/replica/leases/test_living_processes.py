# SPDX-License-Identifier: Apache-2.0
"""What a leader does with a silent session whose process is known to be alive."""

from dthreading.wire import messages as wire
from dthreading.wire.shared_memory import GRANT, TAKEN_BACK, Marks, mark_of
from dthreading.wire.shared_memory import MARKS_FILE_BYTES as FILE_BYTES
from replicas.replica.leases.leader_tasks import PendingKeepalive
from tests.replicas.replica.harness import TTL_MS
from tests.replicas.replica.leases.harness import Clients


class Living(Clients):
    """The holder writes `marks`, and another session waits for its lock on connection 8."""

    def __init__(self) -> None:
        super().__init__()
        self.marks: Marks | None = Marks(memoryview(bytearray(FILE_BYTES)))
        assert self.core._context.leadership is not None
        self.core._context.leadership.living.marks_of = lambda session: (
            self.marks if session.id == self.holder else None
        )
        self.waiter = self.opens(8, pid=2)
        self.group.attach(self.leader, 8, self.waiter)
        self.group.send(self.leader, 8, wire.Call(self.waiter, 0, 1, 1, "acquire", (True, 1), False))

    def holder_is_silent(self) -> None:
        self.leases_pass((self.leader, 8, self.waiter))

    def notices(self) -> list[str]:
        return [each.value for each in self.group.received[8] if isinstance(each, wire.QueryAnswer)]


def test_holder_stays_until_its_process_ends_and_its_waiter_is_told_once() -> None:
    living = Living()
    living.holder_is_silent()
    assert living.lives
    assert not living.group.replies(8)
    (notice,) = living.notices()
    assert f"`dthreading release --force --session {living.holder}`" in notice
    living.marks = None
    living.holder_is_silent()
    assert not living.lives


def test_unreceived_grant_passes_on_and_its_session_stays() -> None:
    living = Living()
    living.marks.calls[0] = mark_of(1, GRANT)
    living.holder_is_silent()
    assert living.lives
    assert living.group.replies(7)[-1].value[0] == TAKEN_BACK
    assert [reply.status for reply in living.group.replies(8)] == [wire.Status.OK]
    assert not living.notices()


def test_mark_of_a_call_that_has_not_arrived_costs_no_earlier_grant() -> None:
    living = Living()
    living.marks.calls[0] = mark_of(2, GRANT)
    living.holder_is_silent()
    assert not living.group.replies(8)


def test_keepalive_is_not_acknowledged_while_a_take_back_is_in_flight() -> None:
    living = Living()
    living.marks.calls[0] = mark_of(1, GRANT)
    leadership = living.core._context.leadership
    keepalive = PendingKeepalive(None, living.holder, 2, living.group.now_ms)
    living.group.send(living.leader, 7, wire.Keepalive(living.holder, 1))
    proposals = leadership.expire_due(living.group.now_ms + 2 * TTL_MS, late_ms=0)
    assert not leadership.renew_lease(keepalive)
    living.core._leader.queued.extend(proposals)
    living.group.pass_ms(100)
    news, renewal = living.group.received[7][-2:]
    assert (news.value[0], renewal) == (TAKEN_BACK, wire.Alive(living.holder, 2))


def test_unreceived_notification_passes_on_with_the_lock() -> None:
    living = Living()
    group, leader = living.group, living.leader
    for connection, session in (7, living.holder), (8, living.waiter):
        lock = living.core.machine.sessions[session].handles[1]
        arguments = (lock.namespace, lock.name, lock.kind)
        group.send(leader, connection, wire.Attach(session, 2, lock.namespace, "told", "Condition", arguments, 0, True))
        group.send(leader, connection, wire.Call(session, 0, 2, 2, "wait", (1, 1, None), False))
        group.pass_ms(100)
    for number, handle, operation, arguments in (
        (1, 1, "acquire", (True, 2)),
        (2, 2, "notify", (1, 2, 1, None)),
        (3, 1, "release", (None,)),
    ):
        group.send(leader, 8, wire.Call(living.waiter, 1, number, handle, operation, arguments, False))
        group.pass_ms(100)
    living.marks.calls[0] = mark_of(2, GRANT)
    living.holder_is_silent()
    code, _, details = group.replies(7)[-1].value
    assert (code, details) == (TAKEN_BACK, (1, True))
    woken = group.replies(8)[-1]
    assert (woken.call_slot, woken.number, woken.value[0]) == (0, 2, True)
