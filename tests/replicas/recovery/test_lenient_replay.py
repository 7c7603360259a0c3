# SPDX-License-Identifier: Apache-2.0
"""Recovery from a bug in one object or entry keeps all other objects as the log has made them, and names the loss."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from dthreading.wire.classes.program import Program
from dthreading.wire.codec import pack
from dthreading.wire.kinds.containers import PUT, SET
from dthreading.wire.kinds.containers import pack_step_numbers as pack_numbers
from dthreading.wire.kinds.primitives import DELETE, NO_HANDLE
from dthreading.wire.kinds.queue_items import joined
from dthreading.wire.messages import Attach, Lifetime
from dthreading.wire.versions import CALL_LOGS_SINCE, CARRIED_DETACHES_SINCE, JOBS_SINCE, MACHINE_VERSION, OLDEST_SERVED
from replicas.daemon.disk.new_group import end_sessions, without_sessions
from replicas.machine import session_commands
from replicas.machine.bugs import ObjectIdentity, UnusableState
from replicas.machine.core import Machine
from replicas.machine.log_commands import Define, LoggedCalls
from replicas.machine.snapshot_trial import restore_leniently
from replicas.migration.versions import DELETE_ONCE_SINCE
from replicas.objects import KINDS
from replicas.objects.base import Replicated
from replicas.objects.machine_limits import Limits
from replicas.objects.queues.call_logs import stamp_of
from replicas.objects.registry import Registry
from replicas.paxos.values import Configuration, Entry, EntryKind, encode_configuration
from replicas.recovery.lenient_replay import Replayed, StoredState, replay_leniently
from tests.replicas.machine.harness import PARKED, Bench, Client, Handle, bench_of, settings_of
from tests.replicas.machine.random_logs.drawing import LENGTH, draw
from tests.replicas.machine.test_lenient_loader import without_collections  # noqa: F401 - a fixture
from tests.replicas.machine.test_lifetimes import Process, finish
from tests.replicas.objects.queues.test_jobs import keeping, open_queue, put_in_block, run
from tests.replicas.objects.test_user_object import CLASS, change, ran

CONFIGURATION = Configuration("group", 1, (), Limits(machine_version=MACHINE_VERSION).to_settings())

LOCKS = frozenset({"Lock", "RLock", "ReadWriteLock", "Condition"})
"""Their states hold fences, which a lost lock shifts. Nothing of them outlasts the sessions."""


def replayed(
    log: list[Entry], snapshot_slot: int = 0, configuration: Configuration = CONFIGURATION
) -> Callable[[], Replayed]:
    """Stores the log with a snapshot at that slot, and returns the function that recovers it."""
    machine = Machine(configuration)
    for entry in log[:snapshot_slot]:
        machine.apply(entry)
    read_snapshot = [machine.dump()].copy if snapshot_slot else None
    stored = StoredState(read_snapshot, configuration, {entry.slot: entry for entry in log}, len(log))
    return lambda: replay_leniently(stored)


def plant(patch: pytest.MonkeyPatch, kind: str, method: str, is_struck: Callable[[Replicated], bool]) -> None:
    original = getattr(KINDS[kind], method)

    def planted(self: Replicated, *arguments: Any) -> Any:
        if is_struck(self):
            raise KeyError("planted")
        return original(self, *arguments)

    patch.setattr(KINDS[kind], method, planted)


def contents(machine: Machine) -> dict[ObjectIdentity, object]:
    objects = [obj for obj in machine.registry.numbers.values() if obj.kind not in LOCKS]
    return {ObjectIdentity.of(obj): (obj.dump(), list(obj.dump_rows())) for obj in objects}


def losses(result: Replayed) -> list[str]:
    return [line.partition(": ")[2] for line in result.report if line.startswith("lost to a bug")]


def names(machine: Machine) -> list[str]:
    return [obj.name for obj in machine.registry.numbers.values()]


def perhaps_lost(result: Replayed) -> str:
    return "".join(line for line in result.report if line.startswith("perhaps lost as well"))


def transact(client: Client, handles: list[int], *steps: tuple[object, ...]) -> object:
    """Calls the first of the handles."""
    return client.call(handles[0], "transact", pack_numbers(handles), pack(steps), pack_numbers(()), True, 0)


def with_events(*set_names: str) -> Bench:
    """One session has set these events."""
    bench = Bench(Machine(CONFIGURATION))
    client = bench.open()
    for name in set_names:
        client.attach("Event", name).set()
    return bench


@pytest.mark.parametrize("method", ["load", "restored", "dump", "dump_rows"])
@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(4, 20))])
def test_bug_in_one_object_of_a_random_log_loses_only_that(seed: int, method: str) -> None:
    check_bug_in_each_object(seed, method, snapshot_slot=LENGTH * 2 // 3)


def test_object_that_outlasts_its_run_for_lack_of_a_lost_one_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    """A process joins the run only because the lost object was kept for it, so the replay ignores the run's end."""
    bench = bench_of()
    paused, other = Process(bench, "paused"), Process(bench, "other")
    paused.unnamed("crawl.lost").put(False, b"item")
    other.unnamed("crawl.pages").put(False, b"item")
    bench.expire(paused.client)
    snapshot_slot = len(bench.log)
    paused.wake()
    paused.client.close()
    other.client.close()
    finish(bench)
    Process(bench, "next").unnamed("crawl.next")
    assert names(bench.machine) == ["crawl.next"]
    recover = replayed(bench.log, snapshot_slot)
    plant(monkeypatch, "Queue", "load", lambda obj: obj.name == "crawl.lost")
    result = recover()
    assert names(result.machine) == ["crawl.pages"]
    (line,) = (line for line in result.report if line.startswith("perhaps kept after the end"))
    assert "'crawl.pages'" in line


def check_bug_in_each_object(seed: int, method: str, snapshot_slot: int) -> None:
    """Another object may differ only if the report names it. The victims are all that the log leaves."""
    log = draw(seed, has_real_thresholds=True)
    recover = replayed(log.entries, snapshot_slot, log.configuration)
    truth = recover().machine
    for victim in map(ObjectIdentity.of, truth.registry.numbers.values()):
        with pytest.MonkeyPatch.context() as patch:
            plant(patch, victim.kind, method, lambda obj, victim=victim: ObjectIdentity.of(obj) == victim)
            result = recover()
            kept = contents(Machine.restore([result.machine.dump()]))
        # An `Adopt` loads a whole snapshot, which has the victim too.
        assert [loss for loss in losses(result) if ": Adopt (" not in loss] == [f"{victim} (KeyError('planted'))"]
        report = "".join(result.report)
        expected = contents(truth)
        for name in expected | kept:
            assert kept.get(name) == expected.get(name) or repr(name.name) in report


@pytest.mark.parametrize("method", ["load", "dump"])
def test_bug_in_a_whole_kind_names_each_object(method: str, monkeypatch: pytest.MonkeyPatch) -> None:
    bench = with_events(*map(str, range(50)))
    recover = replayed(bench.log, snapshot_slot=50)
    plant(monkeypatch, "Event", method, lambda _: True)
    assert len(losses(recover())) == 50


def test_objects_that_hinder_the_end_of_a_session_are_found_among_others(monkeypatch: pytest.MonkeyPatch) -> None:
    """They are not the last that the session's end touches."""
    recover = replayed(with_events("a", "faulty 1", "b", "c", "faulty 2", "d").log)
    mark_for_sweep = Registry.mark_for_sweep

    def planted(self: Registry, obj: Replicated) -> None:
        if obj.name.startswith("faulty"):
            raise KeyError("planted")
        mark_for_sweep(self, obj)

    monkeypatch.setattr(Registry, "mark_for_sweep", planted)
    result = recover()
    assert names(result.machine) == ["a", "b", "c", "d"]
    assert [loss.partition(" in namespace")[0] for loss in losses(result)] == ["Event 'faulty 1'", "Event 'faulty 2'"]
    assert not result.machine.sessions


def test_object_that_breaks_at_the_end_of_a_session_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    recover = replayed(with_events("a", "faulty").log)
    plant(monkeypatch, "Event", "is_initial", lambda obj: obj.name == "faulty")
    assert "quarantined objects: Event faulty" in recover().report


def test_bug_that_no_object_causes_drops_no_object(monkeypatch: pytest.MonkeyPatch) -> None:
    recover = replayed(with_events("a", "b").log)
    monkeypatch.setattr(session_commands, "on_expire", lambda *_: 1 / 0)
    with pytest.raises(UnusableState, match="its sessions cannot be ended"):
        recover()


def test_entry_that_raises_halfway_has_no_effect(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = with_events("a")
    bench.open().attach("Event", "b").set()
    slot = bench.machine.applied
    bench.open().attach("Event", "c").set()
    recover = replayed(bench.log)
    apply = Machine.apply

    def planted(self: Machine, entry: Entry) -> Any:
        effects = apply(self, entry)
        if entry == bench.log[slot - 1]:
            raise KeyError("planted")
        return effects

    monkeypatch.setattr(Machine, "apply", planted)
    result = recover()
    assert names(result.machine) == ["a", "c"]
    (loss,) = losses(result)
    assert loss.startswith(f"the entry of slot {slot}: the call 'set' of Event 'b' in namespace")
    assert "later calls" in perhaps_lost(result)


@pytest.mark.parametrize("method", ["load", "dump"])
def test_error_of_the_host_drops_nothing(method: str, monkeypatch: pytest.MonkeyPatch) -> None:
    recover = replayed(with_events("a").log, snapshot_slot=3)

    def lacks_memory(*_: object) -> None:
        raise MemoryError

    monkeypatch.setattr(KINDS["Event"], method, lacks_memory)
    with pytest.raises(MemoryError):
        recover()


def test_object_that_the_log_makes_again_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = with_events("faulty")
    slot = bench.machine.applied
    bench.open().attach("Event", "faulty").set()
    recover = replayed(bench.log, snapshot_slot=slot)
    plant(monkeypatch, "Event", "load", lambda obj: obj.number == 1)
    result = recover()
    assert names(result.machine) == ["faulty"]
    assert any(line.startswith("made again") and "Event 'faulty'" in line for line in result.report)


def test_other_objects_of_a_later_transaction_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench(Machine(CONFIGURATION))
    client = bench.open()
    for name in ("faulty", "companion", "alone"):
        client.attach("Dict", name)
    slot = bench.machine.applied
    steps = pack([(index, SET, b"key", b"value", None) for index in (0, 1)])
    client.call(2, "transact", pack_numbers([1, 2]), steps, pack_numbers(()), True, 0)
    client.call(3, "transact", pack_numbers([3]), pack([(0, SET, b"key", b"value", None)]), pack_numbers(()), True, 0)
    recover = replayed(bench.log, snapshot_slot=slot)
    plant(monkeypatch, "Dict", "load", lambda obj: obj.name == "faulty")
    result = recover()
    (line,) = (line for line in result.report if line.startswith("perhaps lost as well"))
    assert line.endswith("have done to Dict 'companion' in namespace 'n'")
    assert names(result.machine) == ["alone"]


def test_objects_that_depend_on_a_lost_one_through_another_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench(Machine(CONFIGURATION))
    client = bench.open()
    for name in ("faulty", "near", "far"):
        client.attach("Dict", name)
    slot = bench.machine.applied
    for handles in ([1, 2], [2, 3]):
        transact(client, handles, *((index, SET, b"key", b"value", None) for index in (0, 1)))
    recover = replayed(bench.log, snapshot_slot=slot)
    plant(monkeypatch, "Dict", "load", lambda obj: obj.name == "faulty")
    assert "Dict 'far'" in perhaps_lost(recover())


@pytest.mark.parametrize(("faulty", "other"), [("jobs", "stock"), ("stock", "jobs")])
def test_other_objects_of_a_transaction_that_waits_in_the_snapshot_are_named(
    faulty: str, other: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench = Bench(Machine(CONFIGURATION))
    client = bench.open()
    jobs = client.attach("Queue", "jobs", 1, False)
    client.attach("Dict", "stock")
    jobs.put(True, b"first")
    assert transact(client, [1, 2], (0, PUT, b"second", None, 0), (1, SET, b"key", b"value", None)) is PARKED
    slot = bench.machine.applied
    jobs.get(True)
    recover = replayed(bench.log, snapshot_slot=slot)
    for kind in ("Queue", "Dict"):
        plant(monkeypatch, kind, "load", lambda obj: obj.name == faulty)
    assert repr(other) in perhaps_lost(recover())


@pytest.mark.parametrize(("faulty", "other"), [("urgent", "bulk"), ("bulk", "urgent")])
def test_other_queues_of_a_get_that_waits_in_the_snapshot_are_named(
    faulty: str, other: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench = Bench(Machine(CONFIGURATION))
    client = bench.open()
    urgent, bulk = (client.attach("Queue", name, 0, False) for name in ("urgent", "bulk"))
    urgent.parked("get_first", pack_numbers([1, 2]), True, 1, 1, False)
    slot = bench.machine.applied
    bulk.put(True, b"item")
    recover = replayed(bench.log, snapshot_slot=slot)
    plant(monkeypatch, "Queue", "load", lambda obj: obj.name == faulty)
    assert repr(other) in perhaps_lost(recover())


@pytest.mark.parametrize(("faulty", "other"), [("jobs", "jobs.failed"), ("jobs.failed", "jobs")])
def test_lost_queue_names_the_queue_with_which_it_exchanges_failed_items(
    faulty: str, other: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench = Bench(Machine(CONFIGURATION))
    jobs = bench.open().attach("Queue", "jobs", 0, False, 1)
    jobs.put(True, b"item")
    jobs.get_many(True, 1, 1, 1)
    jobs.fail_block(1, 0, "it failed")
    slot = bench.machine.applied
    assert jobs.retry_failed(-1) == 1
    recover = replayed(bench.log, snapshot_slot=slot)
    plant(monkeypatch, "Queue", "load", lambda obj: obj.name == faulty)
    assert f"Queue {other!r}" in perhaps_lost(recover())


def test_lost_queue_of_failed_items_names_its_own_failed_items(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench(Machine(CONFIGURATION))
    failed = bench.open().attach("Queue", "jobs.failed", 0, False, 1)
    slot = bench.machine.applied
    failed.put(True, b"item")
    failed.get_many(True, 1, 1, 1)
    failed.fail_block(1, 0, "it failed again")
    recover = replayed(bench.log, snapshot_slot=slot)
    plant(monkeypatch, "Queue", "load", lambda obj: obj.name == "jobs.failed")
    assert "Queue 'jobs.failed.failed'" in perhaps_lost(recover())


@pytest.mark.parametrize("later_options", [(), (1,)])
def test_lost_queue_names_a_failed_queue_only_if_it_could_have_one(
    later_options: tuple[int, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    bench = Bench(Machine(CONFIGURATION))
    bench.open().attach("Queue", "jobs", 0, False).put(True, b"item")
    slot = bench.machine.applied
    bench.open().attach("Queue", "jobs", 0, False, *later_options)
    recover = replayed(bench.log, snapshot_slot=slot)
    plant(monkeypatch, "Queue", "load", lambda obj: obj.name == "jobs")
    assert ("'jobs.failed' in namespace 'n' (if it existed)" in perhaps_lost(recover())) == bool(later_options)
    assert ("jobs.failed" in perhaps_lost(recover())) == bool(later_options)


@pytest.mark.parametrize("method", ["load", "dump"])
def test_failed_items_of_a_backup_outlast_their_lost_queue(method: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """So `--allow-loss` need not name them."""
    bench = Bench(Machine(CONFIGURATION))
    jobs = bench.open().attach("Queue", "jobs", 0, False, 1)
    jobs.put(True, b"item")
    jobs.get_many(True, 1, 1, 1)
    jobs.fail_block(1, 0, "it failed")
    jobs.put(True, b"other")
    load = partial(restore_leniently, [bench.machine.dump()].copy, {})
    plant(monkeypatch, "Queue", method, lambda obj: obj.name == "jobs")
    machine, _ = without_sessions(load(), reload=load)
    assert [(obj.name, obj.summary()["size"]) for obj in machine.registry.numbers.values()] == [("jobs.failed", 1)]


def recover_timer(made_later: list[str], timed: str, monkeypatch: pytest.MonkeyPatch) -> tuple[Replayed, list[str]]:
    """Loses the snapshot's object "faulty". Returns the result, and the objects that got the change of `timed`."""
    bench = Bench(Machine(CONFIGURATION))
    bench.do(Define("n", 2, Program(CLASS, ()).encode(), replaces=False))
    bench.open().attach("Object", "faulty", CLASS, b"")
    slot = bench.machine.applied
    for name in made_later:
        bench.open().attach("Object", name, CLASS, b"")
    assert ran(bench, object=bench.object(timed).number, change=change((0, 0, b"timer")))
    recover = replayed(bench.log, snapshot_slot=slot)
    plant(monkeypatch, "Object", "load", lambda obj: obj.number == 1)
    result = recover()
    return result, [obj.name for obj in result.machine.registry.numbers.values() if list(obj.dump_rows())]


def test_timer_of_a_lost_object_changes_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    _, changed = recover_timer(["cart"], "faulty", monkeypatch)
    assert not changed


@pytest.mark.parametrize("timed", ["cart", "basket"])
def test_timer_reaches_its_object_although_another_is_lost(timed: str, monkeypatch: pytest.MonkeyPatch) -> None:
    _, changed = recover_timer(["cart", "basket"], timed, monkeypatch)
    assert changed == [timed]


@pytest.mark.parametrize("timed", ["cart", "basket"])
def test_timer_that_may_be_of_several_objects_changes_none_and_is_named(
    timed: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The lost object is made again, so each later one has the number that the log may have for the next."""
    result, changed = recover_timer(["faulty", "cart", "basket"], timed, monkeypatch)
    assert not changed
    assert f"Object {timed!r}" in perhaps_lost(result)


def test_whole_state_is_as_after_a_plain_replay() -> None:
    log = draw(0, has_real_thresholds=True).entries
    machine = Machine(CONFIGURATION)
    for entry in log:
        machine.apply(entry)
    end_sessions(machine)
    result = replayed(log, snapshot_slot=100)()
    assert result.is_whole
    assert result.machine.dump() == machine.dump()


@pytest.mark.parametrize(("snapshot_slot", "source"), [(0, "from "), (2, "from the snapshot of slot 2 and ")])
def test_report_names_a_snapshot_only_if_one_was_used(snapshot_slot: int, source: str) -> None:
    log = draw(0, has_real_thresholds=True)
    result = replayed(log.entries[:10], snapshot_slot, log.configuration)()
    (kept,) = (line for line in result.report if line.startswith("kept:"))
    assert kept.endswith(f"{source}{10 - snapshot_slot} entries of the log")


def put_after_carried_detach(bench: Bench) -> None:
    client = bench.open()
    lock = client.attach("Lock", "dropped")
    attach = Attach(client.id, next(client.handles), "n", "q", "Queue", (0, False), 0, True, detaches=lock.number)
    bench.do(attach)
    Handle(client, attach.handle).put(True, b"job")


def put_inside_a_block(bench: Bench) -> None:
    put_in_block(open_queue(bench), block=7)


def put_through_a_call_log(bench: Bench) -> None:
    client = bench.open()
    client.attach("Queue", "q", 0, False, lifetime=Lifetime.AUTOMATIC)
    queue, putter = bench.object("q"), client.id.to_bytes(8, "little")
    bench.do(LoggedCalls(queue.number, stamp_of(queue), *joined([b"job"]), putter, passed=0, gets=(), done=()))


def put_into_a_queue_that_keeps_results(bench: Bench) -> None:
    keeping(bench).put(True, b"job")


def finish_one_of_two_jobs(bench: Bench) -> None:
    jobs = open_queue(bench)
    run(jobs, b"finished")
    jobs.put(True, b"job")


def delete_one_of_two_queues(bench: Bench) -> None:
    client = bench.open()
    for name in "deleted", "q":
        client.attach("Queue", name, 0, False).put(True, b"job")
    client.call(NO_HANDLE, DELETE, "n", "deleted", "", False)


def replayed_without_upgrade(former: int, version: int, use: Callable[[Bench], None]) -> Machine:
    """Upgrades a group from the `former` version and uses it. Then recovers its log without the upgrade's entry."""
    first = CONFIGURATION._replace(settings=settings_of(machine_version=former))
    upgrade = first._replace(epoch=2, settings=settings_of(machine_version=version))
    bench = Bench(Machine(first))
    bench.leads()
    bench.apply(encode_configuration(upgrade), EntryKind.CONFIGURATION)
    use(bench)
    entries = {entry.slot: entry for entry in bench.log if entry.kind != EntryKind.CONFIGURATION}
    return replay_leniently(StoredState(None, first, entries, len(bench.log))).machine


@pytest.mark.parametrize(
    ("version", "use"),
    [
        (CARRIED_DETACHES_SINCE, put_after_carried_detach),
        (JOBS_SINCE, put_inside_a_block),
        (CALL_LOGS_SINCE, put_through_a_call_log),
        (JOBS_SINCE, put_into_a_queue_that_keeps_results),
        (JOBS_SINCE, finish_one_of_two_jobs),
        (DELETE_ONCE_SINCE, delete_one_of_two_queues),
    ],
)
def test_entries_take_effect_although_the_upgrade_that_they_need_is_lost(
    version: int, use: Callable[[Bench], None]
) -> None:
    machine = replayed_without_upgrade(version - 1, version, use)
    assert names(machine) == ["q"]
    assert machine.find("n", "q").contents.size == 1
    assert machine.limits.machine_version == version


def test_gap_does_not_upgrade_a_group_whose_entries_need_no_newer_version() -> None:
    machine = replayed_without_upgrade(OLDEST_SERVED, OLDEST_SERVED, lambda bench: open_queue(bench).put(True, b"job"))
    assert machine.limits.machine_version == OLDEST_SERVED


def test_call_that_an_older_version_has_refused_stays_refused_in_a_log_without_gaps() -> None:
    bench = bench_of(OLDEST_SERVED)
    with pytest.raises(TypeError):
        finish_one_of_two_jobs(bench)
    before_upgrade = CONFIGURATION._replace(settings=settings_of(machine_version=OLDEST_SERVED))
    machine = replayed(bench.log, configuration=before_upgrade)().machine
    assert machine.find("n", "q").contents.size == 1  # the job has returned, since its block never ended
