# SPDX-License-Identifier: Apache-2.0
"""Logs whose writers have numbered the objects differently: each entry reaches its object, or is reported.

`tests/system/released/test_renumbered.py` has logs that the releases themselves write.
"""

from typing import Any

import pytest

from dthreading.wire.messages import Call
from dthreading.wire.versions import MACHINE_VERSION
from replicas.classes.worker_messages import AT, CallOutcome, Change, pack
from replicas.machine.core import Machine
from replicas.machine.log_commands import Define, Ran, codec
from tests.replicas.machine.harness import Bench, Handle, bench_of
from tests.replicas.machine.random_logs.themes import CLASS_NAME, PROGRAMS
from tests.replicas.migration.directed_logs import configure

pytestmark = pytest.mark.no_twins  # a twin lacks what the earlier entries have shown


@pytest.fixture(autouse=True)
def unreplayed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps these logs from `replay_plugin`, since the previous release loses their objects."""
    monkeypatch.setattr(Bench, "recorded_logs", None)


class Writer:
    """The leader of some release, whose numbers are less than ours by `shift`. It knows only its own entries."""

    def __init__(self, bench: Bench, shift: int, *, continues: Writer | None = None) -> None:
        self.bench = bench
        self.shift = shift
        self.warnings: list[str] = []
        self.states: dict[str, tuple[int, ...]] = dict(continues.states) if continues else {}
        self.images: dict[str, bytes] = dict(continues.images) if continues else {}
        bench.leads(bench.machine.ballot_in_force[0] + 1)

    def attach(self, name: str) -> Handle:
        return self.bench.open().attach("Object", name, CLASS_NAME, b"")

    def call(self, name: str, added: bytes, *, parts: int = 1) -> Handle:
        """Logs a call of a new client, together with its results."""
        handle = self.attach(name)
        call = Call(handle.client.id, 0, 1, handle.number, "call", ("add", b""), False)
        self.log(name, added, answered(handle), calls=(codec.encode(call),), parts=parts)
        return handle

    def ring(self, name: str, added: bytes) -> None:
        self.log(name, added, (int(CallOutcome.UNCALLED), AT, None))

    def log(self, name: str, added: bytes, step: Any, *, calls: tuple[bytes, ...] = (), parts: int = 1) -> None:
        """Logs a change that appends to the object's image."""
        bench = self.bench
        image = self.images.get(name, b"")
        self.images[name] = image + added
        writer = bench.machine.classes.find("n", CLASS_NAME).writer
        change = pack(Change(writer, False, [(len(image), len(image), added)], {}))
        pieces = [change] if parts == 1 else [change[:-2], change[-2:]]
        for part, piece in enumerate(pieces):
            is_whole = part == parts - 1
            ran = Ran(
                object=bench.object(name).number - self.shift, after=self.states.get(name, ()),
                name=(*bench.machine.ballot_in_force, bench.machine.applied), calls=calls if is_whole else (),
                steps=(step,) if is_whole else (), change=piece, part=part, is_whole=is_whole, now_ms=9, due_ms=None,
                listens=False, last_error="",
            )  # fmt: skip
            self.states[name] = ran.name
            self.warnings += bench.do(ran).data_warnings


def answered(handle: Handle) -> Any:
    return int(CallOutcome.ANSWERED), (handle.client.id, 0, 1), True


def images(bench: Bench) -> dict[str, bytes]:
    return {obj.name: obj.pickled.image for obj in bench.machine.registry.numbers.values() if obj.kind == "Object"}


def restart(bench: Bench) -> None:
    bench.machine = Machine.restore([bench.machine.dump()])


def with_class(version: int) -> Bench:
    bench = bench_of(version)
    bench.do(Define("n", 1, PROGRAMS[0].encode(), replaces=False))
    return bench


@pytest.fixture
def old() -> Bench:
    """At version 4, a program has changed a `maxsize`, and we have made that queue a second time."""
    bench = with_class(4)
    first = bench.open().attach("Queue", "jobs", 1, False)
    first.put(False, b"item")
    first.client.close()
    second = bench.open().attach("Queue", "jobs", 2, False)
    second.get(False, 1)
    second.task_done(1)
    second.client.close()
    bench.open().attach("Queue", "jobs", 2, False).client.close()
    assert (bench.machine.registry.made, bench.object("jobs")) == (2, None)
    return bench


@pytest.mark.parametrize("parts", [1, 2])
@pytest.mark.parametrize("has_snapshots", [False, True])
def test_entries_reach_the_objects_of_their_callers(old: Bench, parts: int, has_snapshots: bool) -> None:
    configure(old, machine_version=10)
    writer = Writer(old, shift=1)
    for name, added in zip("abab", [b"1", b"2", b"3", b"4"], strict=True):
        if has_snapshots:
            restart(old)
        assert writer.call(name, added, parts=parts).client.outcome((0, 1)) is True
    assert images(old) == {"a": b"13", "b": b"24"}
    assert has_snapshots or not writer.warnings


def test_objects_that_have_only_timers_get_their_entries(old: Bench) -> None:
    configure(old, machine_version=10)
    writer = Writer(old, shift=1)
    writer.attach("unused").client.close()
    for name in "ab":
        handle = writer.attach(name)
        writer.ring(name, name.encode())
        handle.client.close()
    restart(old)
    writer.ring("b", b"1")
    writer.ring("a", b"2")
    assert images(old) == {"a": b"a2", "b": b"b1"}
    assert not writer.warnings


def test_guess_among_new_objects_follows_the_last_shift_and_is_reported(old: Bench) -> None:
    configure(old, machine_version=10)
    writer = Writer(old, shift=1)
    writer.call("called", b"1")
    writer.attach("a")
    writer.attach("b")
    writer.ring("b", b"2")
    assert images(old) == {"called": b"1", "a": b"", "b": b"2"}
    (warning,) = writer.warnings
    assert "fits 2 objects, and is taken to be for shop.Cart 'b'" in warning


def test_wrong_guess_is_corrected_by_a_caller(old: Bench) -> None:
    configure(old, machine_version=10)
    writer = Writer(old, shift=1)
    writer.attach("a")
    writer.attach("b")
    writer.ring("b", b"1")
    writer.ring("b", b"2")
    assert images(old) == {"a": b"12", "b": b""}
    writer.call("b", b"3")
    assert images(old) == {"a": b"", "b": b"123"}


@pytest.mark.parametrize("version", [10, 11])
def test_object_that_a_later_release_has_begun_anew_has_the_last_state(old: Bench, version: int) -> None:
    configure(old, machine_version=10)
    writer = Writer(old, shift=1)
    writer.call("continued", b"lost")
    writer.call("untouched", b"kept")
    configure(old, machine_version=version)
    later = Writer(old, shift=0)
    assert later.call("continued", b"1").client.outcome((0, 1)) is True
    later.call("continued", b"2")
    assert images(old) == {"continued": b"12", "untouched": b"kept"}
    (warning,) = later.warnings
    assert "has lost changes of shop.Cart 'continued' of namespace 'n'" in warning
    assert old.machine.registry.total.bytes == Machine.restore([old.machine.dump()]).registry.total.bytes


def test_third_release_continues_the_state_of_the_first(old: Bench) -> None:
    first = Writer(old, shift=0)
    first.call("a", b"1")
    configure(old, machine_version=10)
    Writer(old, shift=1).call("a", b"other")
    assert images(old) == {"a": b"other"}
    Writer(old, shift=0, continues=first).call("a", b"2")
    assert images(old) == {"a": b"12"}


def test_call_that_a_later_release_has_run_again_replaces_no_state_until_a_client_goes_on(old: Bench) -> None:
    configure(old, machine_version=10)
    handle = Writer(old, shift=1).call("a", b"100")
    later = Writer(old, shift=0)
    later.log("a", b"1", answered(handle))
    assert images(old) == {"a": b"100"}
    later.call("a", b"2")
    assert images(old) == {"a": b"12"}


def test_our_own_leader_continues_the_state_after_a_change_of_its_class(old: Bench) -> None:
    configure(old, machine_version=10)
    writer = Writer(old, shift=1)
    writer.call("a", b"1")
    configure(old, machine_version=11)
    old.do(Define("n", 2, PROGRAMS[1].encode(), replaces=False))
    ours = Writer(old, shift=0, continues=writer)
    ours.states["a"] = old.object("a").state
    ours.call("a", b"2")
    assert images(old) == {"a": b"12"}
    assert not ours.warnings


@pytest.mark.parametrize("version", [10, 11, MACHINE_VERSION])
def test_entry_that_fits_nothing_is_reported_once_with_its_successors(version: int) -> None:
    bench = with_class(version)
    Writer(bench, shift=0).call("a", b"1")
    writer = Writer(bench, shift=0)
    writer.states["a"] = (1, 1, 999)
    writer.call("a", b"2")
    writer.call("a", b"3")
    assert images(bench) == {"a": b"1"}
    (warning,) = writer.warnings
    assert "for object number 1, but fits no object" in warning


@pytest.mark.parametrize("version", [10, MACHINE_VERSION])
def test_entry_for_a_number_that_no_object_has_had_is_reported(version: int) -> None:
    bench = with_class(version)
    writer = Writer(bench, shift=0)
    writer.call("a", b"1")
    writer = Writer(bench, shift=-5)
    writer.ring("a", b"2")
    assert images(bench) == {"a": b"1"}
    assert len(writer.warnings) == 1


@pytest.mark.parametrize("version", [10, MACHINE_VERSION])
@pytest.mark.parametrize("cause", ["reset", "withdrawn", "dropped"])
def test_stale_entry_is_ignored_without_a_warning(version: int, cause: str) -> None:
    bench = with_class(version)
    writer = Writer(bench, shift=0)
    handle = writer.attach("a")
    writer.attach("other")
    if cause == "reset":
        handle.reset()
        writer.ring("a", b"1")
    elif cause == "withdrawn":
        handle.call("add", b"", call_slot=0)
        handle.client.withdraw((0, 1))
        writer.log("a", b"1", answered(handle))
    else:
        handle.client.close()
        writer.attach("a")
        writer.shift = 2  # to the number of its predecessor
        writer.ring("a", b"1")
    writer.ring("a", b"2")
    assert images(bench) == {"a": b"", "other": b""}
    assert not writer.warnings
