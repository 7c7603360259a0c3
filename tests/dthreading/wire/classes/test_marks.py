# SPDX-License-Identifier: Apache-2.0
"""The decorators for methods of replicated classes, and how methods are classified."""

import functools

import pytest

from dthreading.wire.classes import marks


def test_marked_class_works_as_plain_python():
    guard, moment = (lambda self: False), (lambda self: 0)

    class Jobs:
        @marks.reads
        @marks.when(guard)
        def peek(self):
            return "job"

        @marks.left
        @marks.at(moment)
        def expire(self):
            pass

    assert Jobs().peek() == "job"
    assert vars(Jobs.peek) == {"when": guard, "reads": True}
    assert vars(Jobs.expire) == {"at": moment, "left": True}


def test_caller_records_that_it_was_asked(monkeypatch):
    monkeypatch.setattr(marks.present, "caller", "7")
    monkeypatch.setattr(marks.present, "was_asked", False)
    assert marks.caller() == "7"
    assert marks.present.was_asked


def test_then_defers_call_and_allows_keyword_named_method():
    later = marks.then(pytest.fail, 1, method=2)
    assert (later.method, later.arguments, later.named) == (pytest.fail, (1,), {"method": 2})


def test_is_public_includes_operators_but_no_other_special_methods():
    assert all(map(marks.is_public, ["take", "__len__", "__getitem__", "__iadd__", "__rmul__", "__enter__"]))
    assert not any(map(marks.is_public, ["_take", "__init__", "__repr__", "__eq__", "__hash__", "__getattr__"]))


def test_is_wrapped_method_excludes_guarded_and_plain_functions():
    assert marks.is_wrapped_method(functools.partialmethod(lambda self, size: None, 1))
    assert not marks.is_wrapped_method(functools.partialmethod(marks.when(bool)(lambda self, size: None), 1))
    assert not marks.is_wrapped_method(lambda self: None)


@pytest.mark.parametrize(
    ("method", "names"),
    [(lambda self: 0, []), (lambda this, a, *, b: 0, ["a", "b"]), (lambda *args, **named: 0, ["args", "named"])],
)
def test_parameters_of_drops_self_unless_it_is_among_star_arguments(method, names):
    assert [parameter.name for parameter in marks.parameters_of(method)] == names
