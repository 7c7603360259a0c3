# SPDX-License-Identifier: Apache-2.0
"""Sessions and call slots: at-most-once calls despite duplicates and delays, and expiry decided by the log alone."""

from queue import Empty

import pytest

from dthreading.errors import LimitExceeded, ProtocolError
from dthreading.wire import messages as wire
from dthreading.wire.codec import decode
from dthreading.wire.limits import SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN
from dthreading.wire.messages import Ended, Reply, Status
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine import call_checks, log_commands
from replicas.machine.core import Machine
from replicas.objects.containers import large_changes
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Ballot, Configuration, Entry, EntryKind, encode_configuration
from tests.replicas.machine.harness import PARKED, Bench, Client, client_of, settings_of
from tests.replicas.objects.containers.test_entries import pairs

# --- open, resume, close, expire -------------------------------------------------------------------------------------


def test_duplicate_open_returns_same_session(bench: Bench) -> None:
    """The duplicate shows that the client is alive, so it also raises the epoch."""
    opening = wire.Open(b"n", 10_000, "n", "label")
    first = list(bench.do(opening).opened)
    assert first == [(bench.machine.applied, b"n")]
    second = bench.do(opening)
    assert list(second.opened) == first
    assert [message for _, message in second.replies] == [wire.Opened(b"n", first[0][0], 10_000)]
    assert bench.machine.sessions[first[0][0]].epoch == 2
    assert len(bench.machine.sessions) == 1


@pytest.mark.parametrize(("asked", "given"), [(1, SESSION_TTL_MS_MIN), (10**12, SESSION_TTL_MS_MAX), (7000, 7000)])
def test_lease_duration_is_clamped(bench: Bench, asked: int, given: int) -> None:
    assert bench.machine.sessions[bench.open(ttl_ms=asked).id].ttl_ms == given


def test_resume_raises_epoch_and_requires_nonce(bench: Bench, ann: Client) -> None:
    """With a wrong nonce the session is unchanged, and only the sender is told."""
    assert list(bench.do(wire.Resume(ann.id, ann.nonce)).resumed) == [ann.id]
    assert bench.machine.sessions[ann.id].epoch == 2
    rejected = bench.do(wire.Resume(ann.id, b"wrong"))
    assert not rejected.replies
    assert not rejected.resumed
    assert list(rejected.refused) == [(ann.id, b"wrong")]
    unknown = bench.do(wire.Resume(4711, b"n"))
    assert unknown.replies == [(4711, Ended(4711))]


@pytest.mark.parametrize(
    "command",
    [
        wire.Call(4711, 0, 1, 1, "acquire", (True, 1), False),
        wire.Withdraw(4711, 0, 1, True),
        wire.Acknowledge(4711, ((0, 1),)),
        wire.Attach(4711, 1, "n", "l", "Lock", (), 0, True),
        wire.Detach(4711, 1),
        wire.Close(4711),
    ],
)
def test_command_for_unknown_session_returns_ended(bench: Bench, command: object) -> None:
    assert bench.do(command).replies == [(4711, Ended(4711))]
    assert not bench.machine.registry.objects


def test_expire_requires_current_ballot_and_epoch(bench: Bench, ann: Client) -> None:
    """An Expire is ignored if a Resume or Open was chosen after it was proposed."""
    known = bench.machine.sessions[ann.id]
    bench.leads(2, 3)
    bench.do(log_commands.Expire(ann.id, known.epoch, 1, 1))
    bench.do(log_commands.Expire(ann.id, known.epoch, 2, 1))
    bench.do(wire.Resume(ann.id, ann.nonce))
    bench.do(log_commands.Expire(ann.id, known.epoch - 1, 2, 3))
    assert ann.id in bench.machine.sessions
    effects = bench.do(log_commands.Expire(ann.id, known.epoch, 2, 3))
    assert list(effects.ended) == [ann.id]
    assert effects.replies == [(ann.id, Ended(ann.id))]
    assert not bench.do(log_commands.Expire(ann.id, known.epoch, 2, 3)).replies


def test_ballot_in_force_never_decreases(bench: Bench, ann: Client) -> None:
    """A later leader may repropose an earlier leader's LEADS entry. That must not make the earlier
    ballot valid again.
    """
    bench.leads(3, 1)
    bench.leads(2, 2)
    bench.do(log_commands.Expire(ann.id, 1, 2, 2))
    assert ann.id in bench.machine.sessions
    assert bench.machine.ballot_in_force == (3, 1)


def test_apply_ignores_ballot_of_entry(ann: Client, bench: Bench) -> None:
    """Replicas that learn an entry late have it at another ballot; only its value is the same everywhere."""
    value = log_commands.codec.encode(log_commands.Expire(ann.id, 1, 1, 1))
    counterpart = Machine.restore([bench.machine.dump()])
    slot = bench.machine.applied + 1
    for machine, ballot in ((bench.machine, Ballot(1, 1)), (counterpart, Ballot(9, 2))):
        assert list(machine.apply(Entry(slot, ballot, EntryKind.COMMAND, value)).ended) == [ann.id]
    assert counterpart.digest == bench.machine.digest


# --- call numbers -----------------------------------------------------------------------------------------------------


def test_duplicate_call_is_answered_without_reapplying(ann: Client) -> None:
    lock = ann.attach("Lock", "l")
    fence = lock.acquire(True, 1, call_slot=0)
    for _ in range(2):
        assert ann.again(lock.number, "acquire", True, 1, call=ann.last) == [Reply(0, 1, Status.OK, fence)]


def test_duplicate_of_parked_call_returns_parked(ann: Client, bob: Client) -> None:
    """This holds even if the call did not ask to be told, because silence after a reconnect would be ambiguous."""
    bob.attach("Lock", "l").acquire(True, 1)
    lock = ann.attach("Lock", "l")
    waiting = lock.parked("acquire", True, 1)
    assert not [message for message in ann.heard if isinstance(message, Reply)]
    assert ann.again(lock.number, "acquire", True, 1, call=waiting.call) == [Reply(*waiting.call, Status.PARKED, None)]
    assert ann.call(lock.number, "acquire", True, 2, tell=True) is PARKED
    assert ann.heard[-1] == Reply(*ann.last, Status.PARKED, None)


def test_reply_to_parked_call_survives_reconnect(bench: Bench, ann: Client, bob: Client) -> None:
    """The grant stores the reply in the waiter's call slot, so any replica can answer a duplicate."""
    lock, other = ann.attach("Lock", "l"), bob.attach("Lock", "l")
    fence = lock.acquire(True, 1)
    waiting = other.parked("acquire", True, 1)
    lock.release(fence)
    bench.machine = Machine.restore([bench.machine.dump()])
    bench.do(wire.Resume(bob.id, bob.nonce))
    (reply,) = bob.again(other.number, "acquire", True, 1, call=waiting.call)
    assert reply.value == waiting.outcome()
    assert reply in bench.machine.sessions.answers(bob.id)


def test_duplicate_call_returns_stored_error(ann: Client) -> None:
    queue = ann.attach("Queue", "q", 0, False)
    with pytest.raises(Empty):
        queue.get(False, call_slot=0)
    call = ann.last
    queue.put(True, b"x")
    (reply,) = ann.again(queue.number, "get", False, call=call)
    assert reply.value[0] == "empty"
    assert queue.qsize() == 1


def test_old_call_numbers_are_ignored_and_gaps_allowed(bench: Bench, ann: Client) -> None:
    lock = ann.attach("Lock", "l")
    ann.numbers[0] = 41
    fence = lock.acquire(True, 1, call_slot=0)
    assert ann.again(lock.number, "release", fence, call=(0, 17)) == []
    ann.withdraw((0, 17), undo=True)
    assert bench.object("l").owner == ann.id


def ends_same_after_restore(bench: Bench, ended: Client) -> bool:
    """Whether a restored copy of the state gives the same replies, in the same order, when that session ends."""
    restored = Machine.restore([bench.machine.dump()])
    slot = bench.machine.applied
    effects = bench.expire(ended)
    assert len(effects.replies) > 2
    value = log_commands.codec.encode(log_commands.Expire(ended.id, 1, *restored.ballot_in_force))
    again = restored.apply(Entry(slot + 1, Ballot(1, 1), EntryKind.COMMAND, value))
    return again.replies == effects.replies and restored.digest == bench.machine.digest


def test_session_end_releases_holds_in_acquisition_order(bench: Bench, ann: Client, bob: Client) -> None:
    """A restored replica must use the same order, or it would be reported as corrupt."""
    older, younger = ann.attach("Lock", "older"), ann.attach("Lock", "younger")
    younger.acquire(True, 1)
    older.acquire(True, 1)
    for name in ("older", "younger"):
        bob.attach("Lock", name).parked("acquire", True, 1)
    assert ends_same_after_restore(bench, ann)


def test_session_end_cancels_waits_in_start_order(bench: Bench, ann: Client, bob: Client) -> None:
    """The order of their call slots does not matter."""
    for name, call_slot in (("b", 9), ("a", 3)):
        assert ann.attach("Barrier", name, 3).wait(False, call_slot=call_slot) is PARKED
    for name in ("a", "b"):
        bob.attach("Barrier", name, 3).parked("wait", False)
    assert ends_same_after_restore(bench, ann)


def test_new_call_undoes_parked_call_in_same_slot(bench: Bench, ann: Client, bob: Client) -> None:
    """The earlier caller has gone, so its call must not be granted later."""
    fence = bob.attach("Lock", "l").acquire(True, 1)
    lock = ann.attach("Lock", "l")
    lock.parked("acquire", True, 1)
    ann.call(lock.number, "locked", call_slot=ann.last[0])
    bench.do(wire.Call(bob.id, 0, 1, 1, "release", (fence,), False))
    assert bench.object("l").owner is None


def test_withdraw_arriving_before_its_call_cancels_it(bench: Bench, ann: Client) -> None:
    """The withdrawal consumes the call number, so the late call counts as a duplicate."""
    lock = ann.attach("Lock", "l")
    lock.locked(call_slot=0)
    for call_slot, number in ((0, 2), (7, 1)):
        with pytest.raises(RuntimeError, match="withdrawn"):
            ann.withdraw((call_slot, number), undo=True)
        (reply,) = ann.again(lock.number, "acquire", True, 1, call=(call_slot, number))
        assert reply.status == Status.ERROR
    assert bench.object("l").owner is None


def test_duplicate_withdraw_undoes_nothing_more(bench: Bench, ann: Client) -> None:
    """By the time the duplicate arrives, another session may hold the lock."""
    lock = ann.attach("Lock", "l")
    lock.acquire(True, 1, call_slot=0)
    taken = ann.last
    with pytest.raises(RuntimeError):
        ann.withdraw(taken, undo=True)
    lock.acquire(True, 1, call_slot=1)
    with pytest.raises(RuntimeError):
        ann.withdraw(taken, undo=True)
    assert bench.object("l").owner == ann.id


def test_acknowledged_reply_is_discarded(bench: Bench, ann: Client) -> None:
    """A duplicate that arrives after the acknowledgement gets no reply."""
    queue = ann.attach("Queue", "q", 0, False)
    queue.put(True, b"x" * 1000)
    queue.get(True, call_slot=0)
    get = ann.last
    assert [len(reply.value or b"") for reply in bench.machine.sessions.answers(ann.id)][-1] == 1000
    ann.acknowledge((0, 99), (55, 1), get)
    assert not [reply for reply in bench.machine.sessions.answers(ann.id) if reply.value]
    assert ann.again(queue.number, "get", True, call=get) == []
    assert queue.qsize() == 0


def test_acknowledgement_of_an_earlier_call_keeps_the_reply(ann: Client) -> None:
    lock = ann.attach("Lock", "l")
    lock.locked(call_slot=0)
    fence = lock.acquire(True, 1, call_slot=0)
    ann.acknowledge((0, 1))
    assert ann.again(lock.number, "acquire", True, 1, call=(0, 2)) == [Reply(0, 2, Status.OK, fence)]


def test_duplicate_of_parked_call_does_not_get_the_previous_reply_of_its_slot(ann: Client) -> None:
    event = ann.attach("Event", "e")
    event.is_set(call_slot=0)
    event.wait(call_slot=0)
    assert ann.again(event.number, "wait", call=(0, 2)) == [Reply(0, 2, Status.PARKED, None)]


def test_digest_covers_earlier_entries_and_their_replies() -> None:
    def digest(name: str, fence: int) -> bytes:
        client = client_of()
        client.bench.machine.fence = fence
        lock = client.attach("Lock", name)
        lock.acquire(True, 1)
        lock.locked()
        return client.bench.machine.digest

    assert len({digest("a", 0), digest("a", 0), digest("b", 0), digest("a", 7)}) == 3


# --- deferred calls --------------------------------------------------------------------------------------------------


def test_call_on_a_kept_lock_waits_and_recalls_it() -> None:
    keeper = client_of()
    keeper.attach("Lock", "l").keep(77)
    assert keeper.bench.open().attach("Lock", "l").acquire(False, 1) is PARKED
    assert keeper.heard[-1] == wire.Recall(77)


def test_call_waits_for_a_large_change_of_its_container(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_changes, "AT_ONCE", 2)
    shared = client_of().attach("Dict", "x")
    shared.update(pairs(1, 2, 3), False)
    assert shared.size() is PARKED


# --- reads -----------------------------------------------------------------------------------------------------------


def test_read_does_not_change_state(bench: Bench, ann: Client) -> None:
    """A read gives the same errors as a logged call, but does not use its call slot."""
    lock = ann.attach("Lock", "l")
    before = bench.machine.dump()

    def call(operation: str, *arguments: object, handle: int = lock.number, session: int = ann.id) -> wire.Call:
        return wire.Call(session, 9, 1, handle, operation, arguments, False)

    assert call_checks.is_read(bench.machine, call("locked"))
    assert not call_checks.is_read(bench.machine, call("acquire", True, 1))
    assert not call_checks.is_read(bench.machine, call("locked", handle=99))
    assert not call_checks.is_read(bench.machine, call("locked", session=99))
    assert call_checks.read(bench.machine, call("locked")) == Reply(9, 1, Status.OK, False)
    assert call_checks.read(bench.machine, call("locked", 1)).value[0] == "type"
    assert call_checks.read(bench.machine, call("locked", handle=99)).value[0] == "protocol"
    assert call_checks.read(bench.machine, call("locked", session=99)) == Ended(99)
    assert bench.machine.dump() == before


# --- limits and settings ---------------------------------------------------------------------------------------------


def configuration(epoch: int, **settings: int) -> Configuration:
    return Configuration("c", epoch, (), settings_of(**settings))


def test_limits_are_set_by_configuration_entries() -> None:
    """The error names the limit, and the refused command changes nothing."""
    bench = Bench(Machine(configuration(1, sessions_max=1, lanes_per_session_max=1, attachments_per_session_max=1)))
    ann = bench.open()
    rejected = bench.do(wire.Open(b"other", 1000, "n", ""))
    ((nonce, why),) = rejected.rejected
    assert (nonce, why.code) == (b"other", "limit")
    assert "sessions_max" in why.reason
    lock, too_much = ann.attach("Lock", "l"), ann.attach("Lock", "m")
    assert lock.locked(call_slot=0) is False
    with pytest.raises(LimitExceeded, match="attachments_per_session_max"):
        too_much.locked(call_slot=0)
    with pytest.raises(LimitExceeded, match="lanes_per_session_max"):
        lock.acquire(True, 1, call_slot=1)
    (copy,) = ann.again(lock.number, "acquire", True, 1, call=(1, 1))
    assert copy.status == Status.ERROR, "nothing is remembered of it, and a copy is refused as it was"
    with pytest.raises(LimitExceeded, match="lanes_per_session_max"):
        ann.withdraw((2, 1))
    bench.apply(encode_configuration(configuration(2)), EntryKind.CONFIGURATION)
    assert lock.acquire(True, 1, call_slot=1)
    assert bench.open().id


def test_duplicate_open_succeeds_at_session_limit() -> None:
    """The session that reaches the limit must not be refused because of itself."""
    bench = Bench(Machine(configuration(1, sessions_max=1)))
    ann = bench.open()
    again = bench.do(wire.Open(ann.nonce, 10_000, "n", ""))
    assert (list(again.opened), list(again.rejected)) == ([(ann.id, ann.nonce)], [])


def test_configuration_entry_requires_next_epoch() -> None:
    machine = Machine(configuration(4))
    bench = Bench(machine)
    for epoch, limit in ((4, 1), (6, 2), (5, 3), (5, 4)):
        bench.apply(encode_configuration(configuration(epoch, sessions_max=limit)), EntryKind.CONFIGURATION)
    assert machine.limits.sessions_max == 3


def test_invalid_settings_give_default_limits() -> None:
    for settings in (b"", b"\xc1", b"\x01", b"\x81\xa1x\x01", b"\x81\xacsessions_max\xff", b"\x81\xacsessions_max\xc3"):
        assert Limits.from_settings(settings) == Limits()


def test_unknown_machine_version_raises() -> None:
    """Applying entries of an unknown version would make this replica diverge."""
    with pytest.raises(RuntimeError, match="upgrade"):
        Machine(configuration(1, machine_version=MACHINE_VERSION + 1))


def test_fences_start_above_fence_floor() -> None:
    """This keeps fences unique after a restore from a backup."""
    bench = Bench(Machine(configuration(1, fence_floor=1000)))
    assert bench.open().attach("Lock", "l").acquire(True, 1) == 1001
    assert Machine.restore([bench.machine.dump()]).fence == 1001


def test_apply_rejects_noncontiguous_slot(bench: Bench) -> None:
    for slot in (bench.machine.applied, bench.machine.applied + 2):
        with pytest.raises(AssertionError, match="contiguous"):
            bench.machine.apply(Entry(slot, Ballot(1, 1), EntryKind.NOOP, b""))


def test_undecodable_entry_is_a_no_op(bench: Bench) -> None:
    before = bench.machine.dump()
    for value in (b"", b"\xc1", b"\x01", log_commands.codec.encode(log_commands.Delete("n", "x"))[:-1]):
        assert not bench.apply(value).replies
    bench.apply(b"", EntryKind.NOOP)
    assert len(bench.machine.dump()) == len(before)
    with pytest.raises(ProtocolError):
        decode(log_commands.codec.encode(log_commands.Expire(1, 1, 1, 1)))
