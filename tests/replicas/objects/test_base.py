# SPDX-License-Identifier: Apache-2.0
"""The `@operation` decorator, the checking of arguments, and `Refused`."""

from typing import Any

import pytest

from replicas.objects.base import Caller, Refused, Replicated, operation
from tests.replicas.machine.harness import client_of, new_machine


class Counter(Replicated):
    kind = "Counter"
    parameters = (int,)
    parameters_text = "an initial value"

    @operation
    def add(self, call: Caller, n: int, note: str | None = None, extra: Any = None) -> None: ...

    @operation(undo=True, takes=True)
    def take(self, call: Caller) -> None: ...

    def helper(self) -> None: ...


def test_only_decorated_methods_are_operations() -> None:
    assert Counter.operations.keys() == {"add", "take"}
    assert Counter.operations["add"].function is Counter.add


def test_subclass_inherits_operations_unless_it_overrides_them_undecorated() -> None:
    class Limited(Counter):
        def take(self, call: Caller) -> None: ...

        @operation(reads=True)
        def value(self, call: Caller) -> None: ...

    assert Limited.operations.keys() == {"add", "value"}
    assert "value" not in Counter.operations


def test_stores_implies_takes() -> None:
    class Shelf(Counter):
        @operation(stores=True)
        def put(self, call: Caller) -> None: ...

    assert Shelf.operations["put"].stores
    assert Shelf.operations["put"].takes
    assert not Shelf.operations["take"].stores


def test_undo_implies_follow() -> None:
    add, take = Counter.operations["add"], Counter.operations["take"]
    assert (add.undoable, add.followed, add.takes) == (False, False, False)
    assert (take.undoable, take.followed, take.takes) == (True, True, True)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ((1,), None),
        ((1, None), None),
        ((1, "note", b"anything"), None),
        ((), "add() takes 1 to 3 arguments, not 0"),
        ((1, None, None, None), "add() takes 1 to 3 arguments, not 4"),
        ((True,), "add(): argument 1 is bool, not int"),
        ((1, b"note"), "add(): argument 2 is bytes, not NoneType or str"),
    ],
)
def test_arguments_are_checked_by_count_and_exact_type(arguments: tuple[Any, ...], error: str | None) -> None:
    for _ in range(2):  # the second check may use the cache
        assert Counter.operations["add"].argument_error(arguments) == error


@pytest.mark.parametrize("arguments", [(), (True,), (1, 2)])
def test_constructor_refuses_wrong_arguments(arguments: tuple[Any, ...]) -> None:
    with pytest.raises(Refused) as raised:
        Counter(new_machine(), *arguments)
    assert raised.value.value == ("type", "Counter() takes an initial value", ())


def test_admit_requires_arguments_of_first_attach() -> None:
    counter = Counter(new_machine(), 5)
    assert counter.admit((5,))
    assert not counter.admit((6,))


def test_fresh_copy_has_same_value_and_no_traceback() -> None:
    with pytest.raises(Refused) as raised:
        raise Refused("limit", "too many", 7)
    copy = raised.value.fresh()
    assert copy.value == ("limit", "too many", (7,))
    assert copy.__traceback__ is None


@pytest.mark.parametrize("arguments", [(b"item", None, 1), ()])
def test_offer_and_meet_are_unknown_before_version_3(arguments: tuple) -> None:
    """Otherwise the replicas would diverge during a rolling upgrade."""
    ann = client_of(2)
    with pytest.raises(TypeError, match=r"^a Queue has no operation 'offer'$"):
        ann.attach("Queue", "queue", 0, False).offer(*arguments)
    with pytest.raises(TypeError, match=r"^a Barrier has no operation 'meet'$"):
        ann.attach("Barrier", "barrier", 2).meet(*arguments[2:])


def test_operation_checks_its_arguments_by_their_annotations() -> None:
    class Sample(Replicated):
        kind = "Sample"

        @operation
        def change(self, call: Caller, plain: bytes, union: int | None, anything: Any) -> None: ...

    check = Sample.operations["change"].argument_error
    assert [check((b"", union, "any")) for union in (1, None)] == [None, None]
    assert check((b"", "text", 1))
    assert check(("text", 1, 1))


def test_operation_is_followed_and_subject_to_quotas_only_if_it_says_so() -> None:
    class Shelf(Counter):
        @operation(follow=True)
        def look(self, call: Caller) -> None: ...

        @operation(takes=True)
        def wait(self, call: Caller) -> None: ...

    look, wait = Shelf.operations["look"], Shelf.operations["wait"]
    assert [(look.followed, look.takes), (wait.followed, wait.takes)] == [(True, False), (False, True)]


def test_operation_has_the_name_that_it_is_given_and_is_followed_if_it_can_be_undone() -> None:
    class Shelf(Counter):
        @operation(undo=True, name="borrow")
        def lend(self, call: Caller) -> None: ...

    assert Shelf.operations["borrow"].followed
