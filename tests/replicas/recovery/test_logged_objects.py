# SPDX-License-Identifier: Apache-2.0
"""A log that is replayed across gaps gives each worker's result to its own object, although numbers have shifted."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from dthreading.wire import messages as wire
from dthreading.wire.classes.program import Part, Program
from replicas.classes.worker_messages import CallOutcome
from replicas.machine.core import Machine
from replicas.machine.log_commands import Define, Delete, Ran, codec
from replicas.paxos.values import NO_BALLOT
from replicas.recovery import salvage
from replicas.recovery.lost_objects import LoggedObjects
from replicas.storage.salvage import IntactData
from tests.replicas.machine.harness import Client, Handle, bench_of
from tests.replicas.objects.test_user_object import CLASS, change, step


class Log:
    """The entries of one session and of a worker, of which some are lost."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self._folder, self._monkeypatch = folder, monkeypatch
        self._lost: set[int] = set()
        self.bench = bench_of()
        self.bench.do(Define("n", 2, Program(CLASS, ()).encode(), replaces=False))
        self.client = self.bench.open()

    @contextmanager
    def lost(self) -> Iterator[None]:
        first = self.bench.machine.applied + 1
        yield
        self._lost.update(range(first, self.bench.machine.applied + 1))

    def shift_numbers(self) -> None:
        with self.lost():
            self.bench.open().attach("Lock", f"lock {self.bench.machine.applied}")

    def attach(self, name: str, client: Client | None = None) -> Handle:
        return (client or self.client).attach("Object", name, CLASS, b"")

    def run(
        self, name: str, text: bytes, *steps: Any, calls: tuple[bytes, ...] = (), takes_effect: bool = True
    ) -> None:
        """Appends the text to the object's state. Without steps, that is the work of a timer."""
        obj = self.bench.object(name)
        end, state = len(obj.pickled.image), (1, 1, self.bench.machine.applied)
        ran = Ran(obj.number, obj.state, state, calls, steps, change((end, end, text)), 0, True, 0, None, False, "")
        assert self.bench.do(ran).ran[1] == takes_effect

    def call(self, name: str, handle: Handle, text: bytes) -> None:
        self.run(name, text, step(CallOutcome.ANSWERED, handle.parked("call", "add", b"")))

    def replace_class(self) -> None:
        self.bench.do(Define("n", 2, Program(CLASS, (Part("shop", b"other"),)).encode(), replaces=True))

    def replay(self) -> Machine:
        """Returns the state after a replay of the remaining entries."""
        entries = {entry.slot: entry for entry in self.bench.log if entry.slot not in self._lost}
        remains = IntactData(None, None, entries, self.bench.machine.applied, NO_BALLOT, None)
        self._monkeypatch.setattr(salvage, "read_intact_data", lambda _: remains)
        return salvage.salvage_directory(self._folder, "127.0.0.1:1").contents.machine

    def salvage(self) -> dict[str, bytes]:
        """Returns the state of each user's object after that replay."""
        return {obj.name: obj.pickled.image for obj in self.replay().registry.objects.values() if obj.kind == "Object"}


@pytest.fixture
def log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Log:
    return Log(tmp_path, monkeypatch)


def test_objects_are_found_by_their_callers(log: Log) -> None:
    log.shift_numbers()
    first, second = log.attach("first"), log.attach("second")
    log.run("first", b"timer ")
    log.call("second", second, b"2")
    log.call("first", first, b"1")
    assert log.salvage() == {"first": b"timer 1", "second": b"2"}


def test_call_that_an_entry_carries_names_its_object(log: Log) -> None:
    log.shift_numbers()
    first, _ = log.attach("first"), log.attach("second")
    body = codec.encode(wire.Call(log.client.id, 0, 1, first.number, "call", ("add", b""), False))
    log.run("first", b"1", (int(CallOutcome.ANSWERED), (log.client.id, 0, 1), None), calls=(body,))
    assert log.salvage() == {"first": b"1"}


def test_objects_from_before_the_gap_keep_their_numbers(log: Log) -> None:
    log.attach("early")
    log.shift_numbers()
    log.attach("late")
    log.run("late", b"2")
    log.run("early", b"1")
    assert log.salvage() == {"early": b"1", "late": b"2"}


def test_lost_attachment_is_taken_from_another_caller(log: Log) -> None:
    other = log.bench.open()
    with log.lost():
        unknown = log.attach("cart", other)
    log.call("cart", unknown, b"1")
    log.call("cart", log.attach("cart"), b"2")
    assert log.salvage() == {"cart": b"12"}


def test_object_whose_every_attachment_is_lost_is_left_out(log: Log) -> None:
    with log.lost():
        unknown = log.attach("cart")
    log.call("cart", unknown, b"1")
    log.call("other", log.attach("other"), b"2")
    assert log.salvage() == {"other": b"2"}


def test_state_of_an_object_that_a_lost_entry_has_dropped_does_not_reach_its_successor(log: Log) -> None:
    log.call("cart", log.attach("cart"), b"former")
    with log.lost():
        log.bench.do(Delete("n", "cart"))
    log.call("cart", log.attach("cart"), b"new")
    assert log.salvage() == {"cart": b"new"}


def test_former_state_is_kept_if_the_successors_first_result_is_lost_too(log: Log) -> None:
    log.call("cart", log.attach("cart"), b"former")
    with log.lost():
        log.bench.do(Delete("n", "cart"))
    successor = log.attach("cart")
    with log.lost():
        log.run("cart", b"new")
    log.call("cart", successor, b"er")
    assert log.salvage() == {"cart": b"former"}


def test_objects_without_callers_are_found_by_the_order_of_their_creation(log: Log) -> None:
    log.shift_numbers()
    names = ["first", "second", "third"]
    for name in names:
        log.attach(name)
    for name in [*names, *names]:
        log.run(name, name.encode())
    assert log.salvage() == {name: 2 * name.encode() for name in names}


def test_object_without_callers_is_not_mistaken_for_one_that_has_them(log: Log) -> None:
    log.shift_numbers()
    log.attach("timed")
    called = log.attach("called")
    log.run("timed", b"1")
    log.call("called", called, b"2")
    assert log.salvage() == {"timed": b"1", "called": b"2"}


def test_guess_follows_the_shift_of_the_last_object_that_was_found(log: Log) -> None:
    log.shift_numbers()
    log.call("called", log.attach("called"), b"1")
    for name in "timed", "idle":
        log.attach(name)
    log.run("timed", b"2")
    assert log.salvage() == {"called": b"1", "timed": b"2"}


def test_result_that_continues_a_lost_state_is_given_to_no_new_object(log: Log) -> None:
    with log.lost():
        log.attach("lost")
        log.run("lost", b"1")
    log.attach("new")
    log.run("lost", b"2")
    log.run("new", b"3")
    assert log.salvage() == {"new": b"3"}


def test_late_copy_of_an_objects_first_result_does_not_discard_its_state(log: Log) -> None:
    log.shift_numbers()
    log.call("cart", log.attach("cart"), b"1")
    first = log.bench.log[-1]
    log.run("cart", b"2")
    log.bench.apply(first.value)
    assert log.salvage() == {"cart": b"12"}


def test_object_that_has_missed_a_change_gets_none_after_its_class_is_replaced(log: Log) -> None:
    cart = log.attach("cart")
    log.call("cart", cart, b"1")
    with log.lost():
        log.call("cart", cart, b"2")
    log.call("cart", cart, b"3")
    log.replace_class()
    log.call("cart", cart, b"4")
    assert log.salvage() == {"cart": b"1"}


def test_void_result_for_a_caller_that_has_ended_costs_no_change_after_the_class_is_replaced(log: Log) -> None:
    log.shift_numbers()
    cart, caller = log.attach("cart"), log.bench.open()
    log.call("cart", cart, b"1")
    answer = step(CallOutcome.ANSWERED, log.attach("cart", caller).parked("call", "add", b""))
    log.bench.expire(caller)
    log.run("cart", b"void", answer, takes_effect=False)
    log.replace_class()
    log.call("cart", cart, b"2")
    assert log.salvage() == {"cart": b"12"}


@pytest.mark.parametrize("other", ["from before the gap", "called", "lock"])
def test_result_of_a_lost_object_is_not_given_to_one_that_cannot_be_meant(log: Log, other: str) -> None:
    if other != "from before the gap":
        log.shift_numbers()
    handle = log.client.attach("Lock", "other") if other == "lock" else log.attach("other")
    with log.lost():
        log.attach("lost")
    log.run("lost", b"1")
    if other == "called":
        log.call("other", handle, b"2")
    assert log.salvage() == ({"other": b"2"} if other == "called" else {})


def timer_of(number: int) -> Ran:
    """The first entry of an object, without callers."""
    return Ran(number, (), (1, 1, 1), (), (), change(), 0, True, 0, None, False, "")


def test_attachment_in_the_snapshot_names_its_callers_object(log: Log) -> None:
    cart = log.attach("cart")
    machine, applied = Machine.restore([log.bench.machine.dump()]), len(log.bench.log)
    log.call("cart", cart, b"1")
    objects = LoggedObjects(machine, log.bench.log[applied:])
    ran = codec.decode(log.bench.log[-1].value)
    assert objects.find(ran._replace(after=(9, 9, 9))).name == "cart", "a guess would need the state to fit"


def test_entry_of_a_predecessor_finds_no_object(log: Log) -> None:
    objects = LoggedObjects(log.bench.machine, [])
    log.attach("cart")
    for number in 5, 6:
        objects.match(number, log.bench.object("cart"))
    assert [objects.find(timer_of(number)) for number in (5, 6)] == [None, log.bench.object("cart")]


def test_quarantined_object_is_neither_found_nor_guessed(log: Log) -> None:
    objects = LoggedObjects(log.bench.machine, [])
    for name in "broken", "sound":
        log.attach(name)
    broken = log.bench.object("broken")
    log.bench.mark_broken("broken")
    assert objects.find(timer_of(broken.number)).name == "sound"
    objects.match(broken.number, broken)
    assert objects.find(timer_of(broken.number)) is None


def test_object_that_is_matched_is_not_guessed_for_another_number(log: Log) -> None:
    """Its state may still be that of a new object, if its entry has had no effect."""
    objects = LoggedObjects(log.bench.machine, [])
    log.attach("timed")
    timed = log.bench.object("timed")
    first = timer_of(timed.number + 1)
    assert objects.find(first) is timed
    objects.match(first.object, timed)
    assert objects.find(first._replace(object=first.object + 1)) is None


def test_object_that_is_reset_after_a_missed_change_gets_its_later_changes(log):
    cart = log.attach("cart")
    log.call("cart", cart, b"a")
    with log.lost():
        log.run("cart", b"b")
    log.call("cart", cart, b"c")
    cart.reset()
    log.call("cart", cart, b"new")
    assert log.salvage() == {"cart": b"new"}
