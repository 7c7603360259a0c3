# SPDX-License-Identifier: Apache-2.0
"""The object registry: name resolution, attachments, lifetimes, and removal of unused objects."""

from typing import Any

import pytest

from dthreading.errors import LimitExceeded, ObjectGone, ObjectMismatch, ProtocolError
from dthreading.wire import messages as wire
from dthreading.wire.identifiers import TEMPORARY, next_handle
from dthreading.wire.limits import LABEL_BYTES_MAX, NAME_BYTES_MAX
from dthreading.wire.messages import Lifetime
from replicas.machine import call_checks, log_commands
from replicas.machine.core import Machine
from replicas.objects.owners import process_key, run_key
from tests.replicas.machine.harness import PARKED, Bench, Client, bench_of, settings_of
from tests.replicas.machine.random_log import check
from tests.replicas.machine.test_lifetimes import Process


def test_mismatch_error_names_both_kinds(bench: Bench, ann: Client, bob: Client) -> None:
    """Every call on that handle raises it, and the existing object is unaffected."""
    ann.attach("Semaphore", "s", 3)
    for kind, arguments in (("Semaphore", (0,)), ("Lock", ())):
        wrong = bob.attach(kind, "s", *arguments)
        for _ in range(2):
            with pytest.raises(
                ObjectMismatch, match=r"Semaphore\(3?\), not a (Semaphore\(0\)|Lock\(\))|value=3, not 0"
            ):
                bob.call(wrong.number, "acquire", True)
    assert bench.object("s").attached == 1


@pytest.mark.parametrize(
    ("kind", "arguments", "error"),
    [
        ("Nothing", (), TypeError), ("Lock", (1,), TypeError), ("Semaphore", (), TypeError),
        ("Semaphore", ("1",), TypeError), ("Semaphore", (-1,), ValueError), ("Barrier", (None,), TypeError),
        ("Queue", (1,), TypeError), ("Queue", (True, False), TypeError), ("Queue", (0, 0), TypeError),
        ("Condition", ("n",), TypeError), ("Event", (0,), TypeError), ("SimpleQueue", (0,), TypeError),
    ],
)  # fmt: skip
def test_attach_with_invalid_kind_or_arguments_creates_nothing(
    bench: Bench, ann: Client, kind: str, arguments: Any, error: type[Exception]
) -> None:
    handle = ann.attach(kind, "x", *arguments)
    with pytest.raises(error):
        handle.anything()
    assert bench.object("x") is None


def test_attach_rejects_long_name_and_invalid_lifetime(bench: Bench, ann: Client) -> None:
    with pytest.raises(LimitExceeded, match="name_bytes_max"):
        ann.attach("Lock", "x" * 2000).locked()
    with pytest.raises(LimitExceeded, match="name_bytes_max"):
        ann.attach("Lock", "x", namespace="n" * 2000).locked()
    with pytest.raises(ValueError, match="lifetime"):
        ann.attach("Lock", "x", lifetime=3).locked()
    assert not bench.machine.registry.objects


def test_duplicate_attach_is_ignored(bench: Bench, ann: Client) -> None:
    """Handles are never reused, so one at or below the highest is a duplicate, even after it was detached."""
    lock, other = ann.attach("Lock", "a"), ann.attach("Lock", "b")
    lock.detach()
    bench.do(wire.Attach(ann.id, lock.number, "n", "a", "Lock", (), 0, True))
    bench.do(wire.Attach(ann.id, other.number, "n", "a", "Lock", (), 0, True))
    assert bench.object("a") is None
    assert bench.object("b").attached == 1
    with pytest.raises(ProtocolError, match="not attached"):
        lock.locked()


def test_duplicate_detach_leaves_other_attachments(bench: Bench, ann: Client) -> None:
    first = ann.attach("Lock", "a")
    second = ann.attach("Lock", "a")
    for _ in range(3):
        first.detach()
    assert bench.object("a").attached == 1
    assert second.locked() is False


def test_object_in_initial_state_is_dropped_when_unused(bench: Bench, ann: Client, bob: Client) -> None:
    """Fences keep increasing when the object is created again."""
    lock = ann.attach("Lock", "a")
    fence = lock.acquire(True, 1)
    lock.detach()
    assert bench.object("a") is not None  # held
    other = bob.attach("Lock", "a")
    waiting = other.parked("acquire", True, 1)
    ann.close()
    second = waiting.outcome()
    other.release(second)
    other.detach()
    assert bench.object("a") is None
    assert ann.id not in bench.machine.sessions
    assert bob.attach("Lock", "a").acquire(True, 1) > second > fence


@pytest.mark.parametrize(
    ("kind", "arguments", "change"),
    [
        ("Event", (), ("set",)), ("Semaphore", (1,), ("release", 1)), ("Queue", (0, False), ("put", True, b"x")),
        ("Barrier", (2,), ("abort",)), ("Queue", (3, False), ("set_maxsize", 1)),
        ("Queue", (0, True), ("shutdown", True)), ("SimpleQueue", (), ("put", True, b"x")),
    ],
)  # fmt: skip
def test_named_object_keeps_state_after_last_session(bench: Bench, kind: str, arguments: Any, change: Any) -> None:
    client = bench.open()
    client.call(client.attach(kind, "x", *arguments).number, *change)
    client.close()
    assert not bench.object("x").is_initial()
    again = bench.open().attach(kind, "x", *arguments)
    assert bench.object("x").attached == 1
    assert again.client.bench.machine.describe("locks")[0]["attached"] == 1


def test_drained_queue_is_dropped_when_unused(bench: Bench, ann: Client) -> None:
    queue, simple = ann.attach("Queue", "q", 0, False), ann.attach("SimpleQueue", "s")
    for one in (queue, simple):
        one.put(True, b"x")
        one.get(True, call_slot=0)
    queue.task_done(call_slot=0)
    ann.close()
    assert not bench.machine.registry.objects


def test_detached_queue_is_dropped_at_last_acknowledgement(bench: Bench, ann: Client) -> None:
    """After the detach, only the unacknowledged item keeps the queue alive."""
    simple = ann.attach("SimpleQueue", "s")
    simple.put(True, b"x")
    simple.get(True)
    get = ann.last
    simple.detach()
    assert bench.object("s") is not None
    ann.acknowledge(get)
    assert bench.object("s") is None


# --- private ---------------------------------------------------------------------------------------------------------


def test_private_object_is_dropped_with_last_attachment(bench: Bench, ann: Client, bob: Client) -> None:
    """It is dropped in any state, and is never created again."""
    event = ann.attach("Event", "p", lifetime=Lifetime.PRIVATE)
    event.set()
    shared = bob.attach("Event", "p", lifetime=Lifetime.PRIVATE, create=False)
    ann.close()
    assert shared.is_set() is True
    shared.detach()
    assert bench.object("p") is None
    late = bob.attach("Event", "p", lifetime=Lifetime.PRIVATE, create=False)
    with pytest.raises(ObjectGone):
        late.is_set()


def test_held_private_lock_is_dropped_on_detach(bench: Bench, ann: Client) -> None:
    """The holder has dropped its proxy, so the lock is unreachable and the session forgets it. An undo of its acquire
    must be reported as undone: the call slot waits for that reply, and would ignore a repeated grant.
    """
    lock = ann.attach("Lock", "p", lifetime=Lifetime.PRIVATE)
    lock.acquire(True, 1)
    taken = ann.last
    lock.detach()
    assert bench.object("p") is None
    assert not bench.machine.sessions[ann.id].holdings
    counterpart = Machine.restore([bench.machine.dump()])
    assert counterpart.dump() == bench.machine.dump()
    with pytest.raises(RuntimeError, match="withdrawn"):
        ann.withdraw(taken, undo=True)
    assert Bench(counterpart).apply(bench.log[-1].value).replies == bench.last.replies
    assert counterpart.dump() == bench.machine.dump()
    ann.close()


def test_private_object_is_kept_while_it_has_waiters(bench: Bench, ann: Client) -> None:
    event = ann.attach("Event", "p", lifetime=Lifetime.PRIVATE)
    waiting = event.parked("wait")
    event.detach()
    assert bench.object("p") is not None
    waiting.withdraw()
    assert bench.object("p") is None


def test_detached_condition_and_lock_are_kept_during_wait(bench: Bench, ann: Client) -> None:
    """Both are kept until the waiter has reacquired the lock."""
    lock = ann.attach("RLock", "l", lifetime=Lifetime.PRIVATE)
    condition = ann.attach("Condition", "c", "n", "l", "RLock", lifetime=Lifetime.PRIVATE)
    lock.acquire(True, 1)
    waiting = condition.parked("wait", lock.number, 1, None)
    lock.detach()
    condition.detach()
    assert Machine.restore([bench.machine.dump()]).dump() == bench.machine.dump()
    assert waiting.withdraw()[0] is False
    assert not bench.machine.registry.objects


def test_longest_lifetime_wins(bench: Bench, ann: Client, bob: Client) -> None:
    """One session attaches it as automatic, and another by name."""
    ann.attach("Event", "x", lifetime=Lifetime.PRIVATE).set()
    bob.attach("Event", "x", lifetime=Lifetime.AUTOMATIC)
    assert bench.object("x").lifetime == Lifetime.AUTOMATIC
    bob.attach("Event", "x", lifetime=Lifetime.NAMED)
    ann.attach("Event", "x", lifetime=Lifetime.PRIVATE)
    ann.close()
    assert not bob.close().idle
    assert bench.object("x").flag
    assert not bench.machine.registry.owners


# --- automatic -------------------------------------------------------------------------------------------------------


def reset(bench: Bench, namespace: str = "n", epoch: int | None = None) -> None:
    known = bench.machine.registry.owners.idle.get(namespace, 0) if epoch is None else epoch
    bench.do(log_commands.Reset(namespace, known, *bench.machine.ballot_in_force))


def test_automatic_objects_are_reset_after_namespace_goes_idle(bench: Bench, ann: Client, bob: Client) -> None:
    """A program's second run starts afresh, unless it overlaps the first or starts within one lease of it."""
    ann.attach("Event", "x", lifetime=Lifetime.AUTOMATIC).set()
    ann.attach("Event", "named").set()
    assert not ann.close().idle
    assert list(bob.close().idle) == ["n"]
    epoch = bench.machine.registry.owners.idle["n"]
    carol = bench.open("carol")
    assert "n" not in bench.machine.registry.owners.idle
    reset(bench, epoch=epoch)
    assert carol.attach("Event", "x", lifetime=Lifetime.AUTOMATIC).is_set() is True
    assert list(carol.close().idle) == ["n"]
    reset(bench, epoch=epoch)
    assert bench.object("x") is not None
    reset(bench)
    assert bench.object("x") is None
    assert bench.object("named") is not None
    assert not bench.machine.registry.owners.idle
    assert not bench.machine.registry.owners


def test_reset_from_deposed_leader_is_ignored(bench: Bench, ann: Client) -> None:
    ann.attach("Event", "x", lifetime=Lifetime.AUTOMATIC).set()
    ann.close()
    epoch = bench.machine.registry.owners.idle["n"]
    bench.leads(2, 2)
    bench.do(log_commands.Reset("n", epoch, 1, 1))
    assert bench.object("x") is not None


def test_attach_from_other_namespace_prevents_reset(bench: Bench, ann: Client) -> None:
    foreign = bench.open("foreign", namespace="m")
    ann.attach("Event", "x", lifetime=Lifetime.AUTOMATIC).set()
    event = foreign.attach("Event", "x", lifetime=Lifetime.AUTOMATIC)
    assert not ann.close().idle
    reset(bench, epoch=bench.machine.registry.owners["n"].epoch)
    assert event.is_set() is True
    assert list(foreign.close().idle) == ["n"]


def test_namespaces_are_isolated_and_dropped_when_empty(bench: Bench) -> None:
    ann, bob = bench.open(namespace="a"), bench.open(namespace="b")
    ann.attach("Lock", "x", namespace="a").acquire(True, 1)
    assert bob.attach("Lock", "x", namespace="b").acquire(False, 1)
    ann.close()
    bob.close()
    assert not bench.machine.registry.owners
    assert not bench.machine.registry.objects


# --- deletion --------------------------------------------------------------------------------------------------------


def test_delete_fails_waiters_and_handles_and_frees_name(bench: Bench, ann: Client, bob: Client) -> None:
    lock = ann.attach("Lock", "x")
    fence = lock.acquire(True, 1)
    waiting = bob.attach("Lock", "x").parked("acquire", True, 1)
    assert list(bench.do(log_commands.Delete("n", "x")).deleted) == [("n", "x", True)]
    with pytest.raises(ObjectGone):
        waiting.outcome()
    with pytest.raises(ObjectGone):
        lock.release(fence)
    assert bob.attach("Lock", "x").acquire(False, 1) > fence
    lock.detach()
    ann.close()
    assert bench.object("x").owner == bob.id
    assert list(bench.do(log_commands.Delete("n", "nothing")).deleted) == [("n", "nothing", False)]


@pytest.mark.parametrize("doomed", ["l", "c"])
@pytest.mark.parametrize("notified", [False, True])
def test_delete_of_condition_or_its_lock_fails_waiters(
    bench: Bench, ann: Client, bob: Client, doomed: str, notified: bool
) -> None:
    """This holds in whichever of the two queues they wait."""
    locks = [one.attach("RLock", "l") for one in (ann, bob)]
    conditions = [one.attach("Condition", "c", "n", "l", "RLock") for one in (ann, bob)]
    locks[0].acquire(True, 1)
    waiting = conditions[0].parked("wait", locks[0].number, 1, None)
    locks[1].acquire(True, 1)
    if notified:
        conditions[1].notify(locks[1].number, 1, 1, None)
    bench.do(log_commands.Delete("n", doomed))
    if doomed == "l" and not notified:
        assert waiting.outcome() is PARKED
        bob.attach("RLock", "l").acquire(True, 1)  # a new lock with the same name is a different lock
        with pytest.raises(ObjectGone):
            waiting.withdraw()
    else:
        with pytest.raises(ObjectGone):
            waiting.outcome()
    ann.close()
    bob.close()
    assert not bench.machine.registry.objects


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
def test_delete_of_lock_with_notified_waiter_strands_no_waiter(
    bench: Bench, ann: Client, bob: Client, kind: str
) -> None:
    """The notified waiter fails with the lock. The next waiter inherits its notify, and must not join the queue of the
    deleted lock, which is never served and is in no snapshot.
    """
    clients = (ann, bob, bench.open("cid"))
    locks = [one.attach(kind, "l") for one in clients]
    conditions = [one.attach("Condition", "c", "n", "l", kind) for one in clients]
    waiting = []
    for lock, condition in zip(locks[:2], conditions[:2], strict=True):
        lock.acquire(True, 1)
        waiting.append(condition.parked("wait", lock.number, 1, None))
    locks[2].acquire(True, 1)
    conditions[2].notify(locks[2].number, 1, 1, None)
    bench.do(log_commands.Delete("n", "l"))
    for one in waiting:
        with pytest.raises(ObjectGone):
            one.outcome()
    check(bench.machine)
    assert Machine.restore([bench.machine.dump()]).dump() == bench.machine.dump()
    for client in clients:
        client.close()
    assert not bench.machine.registry.objects


def test_attach_arriving_after_its_detach_is_ignored(bench: Bench, ann: Client) -> None:
    """The Attach came over an old connection. It would otherwise last until the session ends."""
    bench.do(wire.Detach(ann.id, 1))
    late = ann.attach("Lock", "l")
    assert late.number == 1
    with pytest.raises(ProtocolError):
        late.acquire(True, 1)
    assert not bench.machine.registry.objects
    assert ann.attach("Lock", "l").acquire(True, 1)


def test_duplicate_of_refused_attach_is_ignored(bench: Bench, ann: Client) -> None:
    """There may be room for the duplicate, but its Detach has passed, so it would last until the session ends."""
    bench.machine.set_limits(settings_of(attachments_per_session_max=1))
    first, second = ann.attach("Lock", "l"), ann.attach("Lock", "m")
    second.detach()
    first.detach()
    bench.do(wire.Attach(ann.id, second.number, "n", "m", "Lock", (), 0, True))
    assert not bench.machine.sessions[ann.id].handles
    assert not bench.machine.registry.objects


def test_name_and_label_limits_count_bytes() -> None:
    """Bytes, not characters, determine the size on the wire and in memory."""
    judge = call_checks.refusal_reason
    name, label = "\u00e4" * (NAME_BYTES_MAX // 2), "\u00e4" * (LABEL_BYTES_MAX // 2)
    assert judge(wire.Open(b"n", 1000, name, label)) is None
    assert judge(wire.Open(b"n", 1000, name, label + "x")) == "limit"
    assert judge(wire.Open(b"n", 1000, name + "x", label)) == "limit"
    for place, words in enumerate(((name, "x", ()), ("x", name, ()), ("x", "x", (name,)))):
        namespace, called, arguments = words
        assert judge(wire.Attach(1, 1, namespace, called, "Lock", arguments, 0, True)) is None
        longer = [(name + "x",) if one == (name,) else name + "x" if one == name else one for one in words]
        assert judge(wire.Attach(1, 1, longer[0], longer[1], "Lock", longer[2], 0, True)) == "limit", place


def test_namespaces_per_session_are_limited(bench: Bench) -> None:
    """A session never leaves a namespace, so without a limit it could fill the memory of all replicas."""
    bench.machine.set_limits(settings_of(attachments_per_session_max=3))
    client = bench.open(namespace="own")
    for number in range(10):
        client.attach("Lock", "l", namespace=f"n{number}").detach()
    assert len(bench.machine.registry.owners) == 3
    with pytest.raises(LimitExceeded, match="attachments_per_session_max"):
        client.attach("Lock", "l", namespace="one more").locked()
    assert client.attach("Lock", "l", namespace="n1").locked() is False
    assert bench.open().attach("Lock", "l", namespace="one more").locked() is False
    assert Machine.restore([bench.machine.dump()]).dump() == bench.machine.dump()


def test_moved_object_keeps_state_and_waiters(bench: Bench, ann: Client, bob: Client) -> None:
    """It is found under both namespaces, also after a restore."""
    ann.attach("Queue", "q", 0, False, namespace="script").put(True, b"item", None, 1)
    full = ann.attach("Lock", "l", namespace="script")
    full.acquire(True, 1)
    waiting = bob.attach("Lock", "l", namespace="script").parked("acquire", True, 1)
    for name in "q", "l":
        bench.do(log_commands.Move("script", name, "project"))
    assert {namespace for namespace, _ in bench.machine.registry.objects} == {"project"}
    late = bob.attach("Lock", "l", namespace="project")
    assert late.locked()
    full.release(None)
    assert waiting.outcome() is not PARKED
    bench.machine = Machine.restore([bench.machine.dump()])
    assert bob.attach("Queue", "q", 0, False, namespace="project").qsize() == 1
    assert bob.attach("Queue", "q", 0, False, namespace="script").qsize() == 1
    assert bench.do(log_commands.Delete("script", "q")).deleted[0][2]


def test_object_moves_only_to_an_unused_name(bench: Bench, ann: Client) -> None:
    places = "one", "two", "project"
    for place in places:
        ann.attach("Semaphore", "s", 5, namespace=place).acquire(True, 1)
    ann.attach("Semaphore", "s", 5, namespace="n", lifetime=Lifetime.AUTOMATIC).acquire(True, 1)
    before = {place: bench.object("s", place) for place in (*places, "n")}
    for place in *places, "n", "nowhere":
        bench.do(log_commands.Move(place, "s", "project"))
    bench.do(log_commands.Move("n", "s", "new"))
    assert {place: bench.object("s", place) for place in before} == before
    bench.do(log_commands.Move("one", "s", "new"))
    bench.do(log_commands.Move("new", "s", "newer"))
    bench.do(log_commands.Move("newer", "s", "one"))  # a cycle
    assert bench.machine.find("one", "s") is bench.object("s", "newer") is before["one"]


def test_unused_object_in_quarantine_is_kept_although_it_looks_initial() -> None:
    """Its state cannot be trusted, and an operator has to learn of it."""
    bench = bench_of()
    event = bench.open().attach("Event", "e")
    bench.mark_broken("e")
    event.detach()
    assert bench.object("e") is not None


def test_queue_with_items_becomes_temporary_unless_it_is_permanent() -> None:
    bench = bench_of()
    bench.open().attach("Queue", "q", 0, False, lifetime=Lifetime.AUTOMATIC).put(True, b"item")
    handle = next_handle(0, TEMPORARY)
    bench.do(wire.Attach(bench.open().id, handle, "n", "q", "Queue", (0, False), int(Lifetime.AUTOMATIC), True))
    assert bench.object("q").is_temporary


def test_deleted_object_leaves_the_absent_process_that_kept_it() -> None:
    bench = bench_of()
    process = Process(bench, "token")
    process.private(create=True).put(True, b"item")
    bench.expire(process.client)
    assert bench.machine.registry.owners
    bench.do(log_commands.Delete("n", "p"))
    assert not bench.machine.registry.owners


def test_unnamed_object_stays_with_its_namespace_while_its_module_has_no_run() -> None:
    """Without an owner, it would never be dropped."""
    bench = bench_of()
    event = bench.open().attach("Event", "app.ready", lifetime=Lifetime.AUTOMATIC)
    event.set()
    event.detach()
    bench.machine.registry.move_to_run("n", "app.ready")
    assert bench.object("app.ready").run == "n"


def test_condition_with_another_lock_is_a_mismatch() -> None:
    client = bench_of().open()
    client.attach("RLock", "first")
    client.attach("Condition", "c", "n", "first", "RLock")
    client.attach("RLock", "second")
    with pytest.raises(ObjectMismatch, match=r"'first'.*'second'"):
        client.attach("Condition", "c", "n", "second", "RLock").waiters()


@pytest.mark.parametrize(
    ("first", "second", "stays"),
    [(Lifetime.PRIVATE, Lifetime.AUTOMATIC, False), (Lifetime.AUTOMATIC, Lifetime.NAMED, True)],
)
def test_object_whose_lifetime_was_extended_is_reset_by_its_new_lifetime(
    bench: Bench, ann: Client, first: Lifetime, second: Lifetime, stays: bool
) -> None:
    for lifetime in first, second:
        ann.attach("Event", "x", lifetime=lifetime).set()
    ann.close()
    reset(bench)
    assert (bench.object("x") is not None) == stays


def test_unnamed_object_is_found_although_a_named_one_has_moved_from_its_place(bench: Bench, ann: Client) -> None:
    ann.attach("Event", "x")
    bench.do(log_commands.Move("n", "x", "project"))
    ann.attach("Lock", "x", lifetime=Lifetime.AUTOMATIC)
    assert bench.machine.find("n", "x").kind == "Lock"


def test_restored_object_is_still_listed_as_broken(bench: Bench, ann: Client) -> None:
    ann.attach("Event", "e")
    bench.mark_broken("e")
    assert Machine.restore([bench.machine.dump()]).registry.broken == {bench.object("e").number}


def test_exit_of_a_process_that_owns_nothing_changes_nothing() -> None:
    bench = bench_of()
    parent = Process(bench, "parent")
    queue = parent.private(create=True)
    queue.put(True, b"item")
    parent.note(ended="child")
    assert queue.qsize() == 1


def test_object_that_is_used_again_before_the_sweep_is_kept(bench: Bench, ann: Client) -> None:
    event = ann.attach("Event", "e")
    bench.machine.unpin(bench.object("e"))
    bench.machine.pin(bench.object("e"))
    bench.machine.registry.sweep()
    assert event.is_set() is False


def test_deleted_queue_leaves_no_bytes_and_no_alarm() -> None:
    bench = bench_of()
    ann = bench.open()
    ann.attach("Event", "stays")
    ann.attach("Queue", "q", 0, False).put_later(False, b"item", None, 1, 10)
    bench.do(log_commands.Delete("n", "q"))
    assert (bench.object("stays").usage.bytes, bench.machine.clock.alarms.due) == (0, {})


def test_unnamed_object_stays_with_its_namespace_while_it_has_waiters() -> None:
    """Their sessions have not joined the run, which could therefore end under them."""
    bench = bench_of()
    event = bench.open().attach("Event", "app.ready", lifetime=Lifetime.AUTOMATIC)
    event.parked("wait")
    event.detach()
    bench.machine.registry.owners.join(run_key("n", "app"), bench.machine.applied)
    bench.machine.registry.move_to_run("n", "app.ready")
    assert bench.object("app.ready").run == "n"


@pytest.mark.parametrize(
    ("lifetime", "reason", "is_recorded"),
    [(Lifetime.PRIVATE, "why", True), (Lifetime.PRIVATE, "", False), (Lifetime.NAMED, "why", False)],
)
def test_end_of_a_process_is_recorded_as_a_loss_only_with_a_reason_and_never_for_a_named_object(
    lifetime: Lifetime, reason: str, is_recorded: bool
) -> None:
    bench = bench_of()
    registry, process = bench.machine.registry, process_key("token")
    bench.open().attach("Event", "e", lifetime=lifetime).set()
    registry.owners.join(process, bench.machine.applied)
    registry.keep(process, bench.object("e"))
    registry.end_owner(process, reason)
    assert bool(registry.owners.losses) == is_recorded
