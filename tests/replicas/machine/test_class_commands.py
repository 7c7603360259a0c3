# SPDX-License-Identifier: Apache-2.0
"""What `Define` and `Forget` do to the objects of a class, and to the programs that are attached to them."""

import pytest

from dthreading.errors import ClassMismatch
from dthreading.wire.classes.program import PROGRAM_BYTES_MAX, ClassOptions, Program
from dthreading.wire.messages import Lifetime
from dthreading.wire.versions import MACHINE_VERSION
from replicas.classes.worker_messages import Change, pack
from replicas.machine import class_commands
from replicas.machine.class_commands import ClassChange
from replicas.machine.log_commands import Define, Delete, Forget
from replicas.migration.versions import FORMER_CLASSES_SINCE
from replicas.objects.class_catalogue import Definition, former_namespace
from replicas.objects.machine_limits import Limits
from tests.replicas.machine.harness import Bench, Handle, bench_of
from tests.replicas.objects.test_class_catalogue import program
from tests.replicas.objects.test_user_object import CLASS, ran


def define(bench: Bench, version: int, source: str = "LIMIT = 1") -> None:
    bench.do(Define("n", version, program(source), replaces=True))


def with_cart(machine_version: int = MACHINE_VERSION, lifetime: int = Lifetime.NAMED) -> tuple[Bench, Handle]:
    """The object has a state that version 1 of its class has written."""
    bench = bench_of(machine_version)
    define(bench, 1)
    cart = bench.open().attach("Object", "cart", CLASS, b"", lifetime=lifetime)
    write_state(bench, "cart", is_as_made=False)
    return bench, cart


def write_state(bench: Bench, name: str, *, is_as_made: bool) -> None:
    obj = bench.object(name)
    change = pack(Change(bench.machine.classes.find("n", CLASS).writer, is_as_made, [(0, 0, b"state")], {}))
    assert ran(bench, object=obj.number, after=obj.state, change=change)


def present_version(bench: Bench) -> int:
    return bench.machine.classes.find("n", CLASS).version


@pytest.mark.parametrize(
    ("version", "lifetime", "is_refused"),
    [(2, Lifetime.NAMED, True), (2, Lifetime.PRIVATE, True), (1, Lifetime.NAMED, True), (1, Lifetime.PRIVATE, False)],
)
def test_replaced_class_ends_the_attachments_except_to_private_objects_of_the_same_version(
    version: int, lifetime: int, is_refused: bool
) -> None:
    bench, cart = with_cart(lifetime=lifetime)
    event = cart.client.attach("Event", "e")
    define(bench, version, "LIMIT = 2")
    assert event.is_set() is False
    if is_refused:
        with pytest.raises(ClassMismatch):
            cart.is_made()
    else:
        assert cart.is_made()


@pytest.mark.parametrize(
    "command", [Define("n", 1, program("def f(): pass"), replaces=True), Forget("n", CLASS)], ids=["define", "forget"]
)
def test_change_of_the_class_invalidates_the_workers_results(command: Define | Forget) -> None:
    bench, _ = with_cart()
    loaded = bench.object("cart").state
    bench.do(command)
    assert not ran(bench, after=loaded)


@pytest.mark.parametrize(
    "command",
    [
        Define("n", 1, program("LIMIT = 1"), replaces=True),
        Define("n", 2, b"no program", replaces=True),
        Define("n", 2, program(f"TEXT = {'x' * PROGRAM_BYTES_MAX!r}"), replaces=True),
        Define("n", 2, Program(CLASS, (), options=ClassOptions(serves=(2,))).encode(), replaces=True),
        Forget("n", "shop.Other"),
    ],
    ids=["same", "invalid", "too large", "serves itself", "unknown"],
)
def test_repeated_or_invalid_command_changes_nothing(command: Define | Forget) -> None:
    bench, _ = with_cart()
    loaded = bench.object("cart").state
    bench.do(command)
    assert (present_version(bench), bench.object("cart").state) == (1, loaded)


@pytest.mark.parametrize(
    ("machine_version", "has_failed", "is_as_made", "returns"),
    [
        (MACHINE_VERSION, True, True, True),
        (MACHINE_VERSION, False, True, False),
        (MACHINE_VERSION, True, False, False),
        (FORMER_CLASSES_SINCE - 1, True, True, False),
    ],
)
def test_earlier_class_returns_only_after_a_failed_upgrade_that_has_left_no_newer_data(
    machine_version: int, has_failed: bool, is_as_made: bool, returns: bool
) -> None:
    bench, _ = with_cart(machine_version)
    define(bench, 2)
    bench.open().attach("Object", "new", CLASS, b"").parked("call", "add", b"")
    write_state(bench, "new", is_as_made=is_as_made)
    if has_failed:
        ran(bench, last_error="its upgrade has raised")
    define(bench, 1)
    assert present_version(bench) == (1 if returns else 2)
    assert (bench.object("cart").pickled.image, bool(bench.object("new").pickled.image)) == (b"state", not returns)


def test_former_class_of_a_removed_one_goes_with_the_next_change_once_its_objects_are_gone() -> None:
    bench, _ = with_cart()
    bench.do(Forget("n", CLASS))
    for name, former in ("shop.Other", 1), ("shop.Third", 0):
        bench.do(Define("n", 1, program("pass", name), replaces=False))
        assert len(bench.machine.classes.former) == former
        bench.do(Delete("n", "cart"))


def test_object_whose_class_is_replaced_no_longer_counts_as_attached() -> None:
    """Otherwise it would never be dropped as unused."""
    bench, _ = with_cart()
    define(bench, 2, "LIMIT = 2")
    assert bench.object("cart").attached == 0


def test_replaced_class_leaves_the_objects_of_other_classes_attached() -> None:
    bench, cart = with_cart()
    bench.do(Define("n", 1, program("pass", "shop.Other"), replaces=False))
    other = cart.client.attach("Object", "other", "shop.Other", b"")
    define(bench, 2)
    assert other.is_made() is False


def test_class_is_ignored_if_too_many_former_ones_would_be_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another request may have been logged since the leader has checked this one."""
    monkeypatch.setattr(class_commands, "FORMER_CLASSES_MAX", 1)
    bench, _ = with_cart()
    for version in 2, 3:
        define(bench, version)
    assert present_version(bench) == 2


def test_failed_upgrade_can_be_undone_at_the_limit_of_former_classes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(class_commands, "FORMER_CLASSES_MAX", 1)
    bench, _ = with_cart()
    define(bench, 2)
    ran(bench, last_error="its upgrade has raised")
    define(bench, 1)
    assert present_version(bench) == 1


def test_repeated_removal_changes_nothing() -> None:
    bench, _ = with_cart()
    bench.do(Forget("n", CLASS))
    loaded = bench.object("cart").state
    bench.do(Forget("n", CLASS))
    assert bench.object("cart").state == loaded


def test_removed_class_without_objects_is_not_kept() -> None:
    bench = bench_of()
    define(bench, 1)
    bench.do(Forget("n", CLASS))
    assert not bench.machine.classes.definitions


def test_objects_of_a_removed_class_cannot_be_upgraded_early() -> None:
    bench, _ = with_cart()
    bench.do(Forget("n", CLASS))
    new = Definition("n", 2, program("pass"))
    assert ClassChange(bench.machine, new.key, new).objects_to_upgrade() == []


@pytest.mark.parametrize(
    ("namespace", "code"),
    [("n", Program(CLASS, ()).encode()), (former_namespace("n", (1, "0" * 16)), program("pass"))],
    ids=["ready-made", "former"],
)
def test_ready_made_or_former_class_is_not_kept_when_it_is_replaced(namespace: str, code: bytes) -> None:
    bench = bench_of()
    for version in 1, 2:
        bench.do(Define(namespace, version, code, replaces=True))
    assert bench.machine.classes.dump() == [(namespace, 2, code)]


@pytest.mark.parametrize(("source", "returns"), [("LIMIT = 1", True), ("LIMIT = 2", False)])
def test_failed_upgrade_is_undone_only_by_a_class_that_the_group_has_had(source: str, returns: bool) -> None:
    bench, _ = with_cart()
    define(bench, 2)
    define(bench, 3)
    ran(bench, last_error="its upgrade has raised")
    define(bench, 2, source)
    assert present_version(bench) == (2 if returns else 3)


def test_failure_does_not_let_another_text_of_the_same_version_return_unasked() -> None:
    bench, _ = with_cart()
    define(bench, 1, "LIMIT = 2")
    ran(bench, last_error="it cannot be loaded")
    bench.do(Define("n", 1, program("LIMIT = 1"), replaces=False))
    assert bench.machine.classes.find("n", CLASS).data == program("LIMIT = 2")


def failed_after_writer_was_discarded() -> Bench:
    """Version 2 cannot load the object, and an earlier release has not kept version 1."""
    bench, _ = with_cart(FORMER_CLASSES_SINCE - 1)
    define(bench, 2)
    bench.machine.set_limits(Limits(machine_version=MACHINE_VERSION).to_settings())
    ran(bench, last_error="its upgrade has raised")
    return bench


def test_discarded_writer_may_return_after_a_failed_upgrade() -> None:
    bench = failed_after_writer_was_discarded()
    define(bench, 1)
    assert present_version(bench) == 1


def test_class_that_has_failed_does_not_stand_in_for_a_discarded_writer() -> None:
    bench = failed_after_writer_was_discarded()
    define(bench, 3)
    assert [version for version, _ in bench.machine.classes.former["n", CLASS]] == [2]


SERVING_1 = Program(CLASS, (), options=ClassOptions(serves=(1,))).encode()


def test_last_text_of_a_version_is_served_even_if_the_group_has_had_it_before() -> None:
    bench, _ = with_cart()
    define(bench, 1, "LIMIT = 2")
    define(bench, 1, "LIMIT = 1")
    bench.do(Define("n", 2, SERVING_1, replaces=False))
    classes = bench.machine.classes
    assert classes.served_by(classes.find("n", CLASS))[1].data == program("LIMIT = 1")


def test_served_class_without_objects_outlasts_a_change_of_another_class() -> None:
    bench = bench_of()
    define(bench, 1)
    bench.do(Define("n", 2, SERVING_1, replaces=False))
    bench.do(Define("n", 1, program("pass", "shop.Other"), replaces=False))
    classes = bench.machine.classes
    assert list(classes.served_by(classes.find("n", CLASS))) == [1]


@pytest.mark.parametrize("obstacle", [None, "quarantine", "served"])
def test_object_is_upgraded_early_only_if_that_can_free_its_former_class(obstacle: str | None) -> None:
    """Otherwise the request to add a class would wait for ever."""
    bench, _ = with_cart()
    define(bench, 2)
    if obstacle == "quarantine":
        bench.mark_broken("cart")
    new = Definition("n", 3, SERVING_1 if obstacle == "served" else program("pass"))
    objects = ClassChange(bench.machine, new.key, new).objects_to_upgrade()
    assert [obj.name for obj in objects] == ([] if obstacle else ["cart"])


@pytest.mark.parametrize(("version", "is_served"), [(1, True), (2, False)])
def test_refusal_of_an_earlier_version_says_whether_the_group_serves_it(version: int, is_served: bool) -> None:
    bench = bench_of()
    bench.do(Define("n", 3, SERVING_1, replaces=False))
    why = bench.machine.classes.why_refused(Definition("n", version, program("pass")), replaces=False)
    assert ("which it serves" in why) == is_served


def test_object_that_was_reset_has_no_former_writer() -> None:
    bench, _ = with_cart()
    define(bench, 2)
    assert bench.object("cart").former_writer()
    bench.open().attach("Object", "cart", CLASS, b"").reset()
    assert bench.object("cart").former_writer() is None
