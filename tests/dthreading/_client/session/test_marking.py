# SPDX-License-Identifier: Apache-2.0
"""A session of the embedded group: its marks, the promise to keep it, and the calls that are taken back."""

import pytest

from dthreading._client.session.calls import ACQUIRE, GET, PUT, WAIT_BARRIER, WAIT_CONDITION, WAIT_EVENT, CallPolicy
from dthreading._client.session.replies import Marker
from dthreading.errors import ProtocolError
from dthreading.wire.messages import Alive, Call, Keepalive, Opened, Reply, Resumed, Status, Withdraw
from dthreading.wire.shared_memory import GRANT, TAKEN_BACK, Marks
from dthreading.wire.shared_memory import MARKS_FILE_BYTES as FILE_BYTES
from tests.dthreading._client.session.harness import TTL_S, Script, target

NONCE = b"n" * 16


class Promised(Script):
    """A session that the replica has promised to keep. `pause_s` passes whenever it has changed a mark."""

    def __init__(self) -> None:
        super().__init__()
        file = memoryview(bytearray(FILE_BYTES))
        self.marks = Marks(file)
        self.pause_s = 0.0
        self.connect()
        self.session.on_promise(NONCE, lambda _: Marker(file, self._clock))
        self.receive(Opened(NONCE, 7, int(1000 * TTL_S)))
        self.sent()

    def _clock(self) -> float:
        self.now += self.pause_s
        self.pause_s = 0.0
        return self.now

    def wake(self) -> None:
        """Goes on after a pause of several leases."""
        self.now += 3 * TTL_S
        self.session.tick(self.now)

    def renew(self) -> None:
        self.session.renew_now(self.now)
        self.receive(Alive(7, [each.beat for each in self.sent() if isinstance(each, Keepalive)][-1]))


def taken_back(*details: object) -> Reply:
    return Reply(0, 1, Status.ERROR, (TAKEN_BACK, "", details))


@pytest.mark.parametrize(
    ("policy", "kind"),
    [(ACQUIRE, GRANT), (GET, GRANT), (WAIT_CONDITION, GRANT), (PUT, 0), (WAIT_EVENT, 0), (WAIT_BARRIER, 0)],
)
def test_call_that_can_block_others_is_marked_until_its_answer(policy: CallPolicy, kind: int) -> None:
    script = Promised()
    script.call(target(), policy=policy)
    assert (script.marks.kind_of(0, 1), script.marks.kind_of(0, 2)) == (kind, 0)
    script.receive(Reply(0, 1, Status.OK, 5))
    assert not script.marks.kind_of(0, 1)


def test_promised_session_outlasts_its_lease_until_the_group_cannot_start() -> None:
    script = Promised()
    for _ in range(3):
        script.wake()
    assert script.session.settle_lease(script.now)
    script.session.forget_promise()
    script.wake()
    assert script.session.over


def test_promise_ends_at_a_replica_that_does_not_repeat_it() -> None:
    script = Promised()
    script.reconnect()
    script.wake()
    assert script.session.over


@pytest.mark.parametrize("reads_itself", [False, True])
def test_grant_is_not_used_if_a_pause_came_just_before_its_mark_was_removed(reads_itself: bool) -> None:
    script, lock = Promised(), target()
    first = script.call(lock)
    script.receive(Reply(0, 1, Status.OK, 4))  # confirms the attachment
    script.session.finish(first)
    call, grant = script.call(lock), Reply(0, 2, Status.OK, 5)
    script.pause_s = 3 * TTL_S
    if reads_itself:
        assert not script.session.try_reply(call, grant, script.now)
    script.receive(grant)
    assert not call.completed
    script.renew()
    assert call.value == 5


def test_call_that_was_taken_back_is_made_again_and_ignores_its_former_grant() -> None:
    script = Promised()
    call = script.call(target(), "acquire", True, 1)
    *_, first = script.sent()
    script.wake()
    script.receive(Reply(0, 1, Status.OK, 5))
    script.session.withdraw(call)
    script.receive(taken_back())
    assert script.sent()[-2:] == [first._replace(number=2), Withdraw(7, 0, 2, undo=False)]
    assert script.marks.kind_of(0, 2) == GRANT
    script.renew()
    assert not call.completed
    script.receive(Reply(0, 2, Status.OK, 6))
    assert call.value == 6


def test_wait_of_a_condition_resumes_with_its_depth_and_notification() -> None:
    script = Promised()
    script.call(target(), "wait", 3, 4, 5, policy=WAIT_CONDITION)
    script.receive(taken_back(2, True))
    again = script.sent()[-1]
    assert isinstance(again, Call)
    assert (again.operation, again.arguments) == ("resume_wait", (3, 4, 2, True))


def test_grant_from_a_pause_is_dropped_with_its_connection() -> None:
    """The news that it was taken back may have been lost."""
    script = Promised()
    call = script.call(target())
    script.wake()
    script.receive(Reply(0, 1, Status.OK, 5))
    script.connect()
    script.session.on_promise(NONCE, lambda _: None)
    script.receive(Resumed(7))
    script.renew()
    assert script.session.runs(script.now)
    assert not call.completed


def test_renewal_after_the_deadline_counts_as_a_lapse() -> None:
    script = Promised()
    script.renew()
    assert script.session.lapses == 0
    script.wake()
    script.renew()
    assert script.session.lapses == 1


def test_call_without_a_mark_cannot_be_taken_back() -> None:
    script = Promised()
    script.call(target(), "put", policy=PUT)
    with pytest.raises(ProtocolError):
        script.receive(taken_back())
