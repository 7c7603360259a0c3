# SPDX-License-Identifier: Apache-2.0
"""What all containers have in common: initial content, predicates, `repr`, and the error for an old group."""

import dataclasses

import pytest

import dthreading
from dthreading._client.containers import base


def test_small_initial_content_needs_no_call(calls):
    numbers = dthreading.List([1, 2], private=True)
    assert calls == []
    assert list(numbers) == [1, 2]


def test_wait_for_refuses_coroutine_function_as_predicate():
    async def is_ready(_):
        return False

    with pytest.raises(TypeError, match="must be a plain function"):
        dthreading.Value(1, name="state").wait_for(is_ready)


def test_holds_returns_bool():
    assert base.holds(len, [0]) is True
    assert base.holds(len, []) is False


def test_subscripted_class_makes_a_container():
    counts = dthreading.Dict[str, int](name="counts")
    assert (type(counts), counts.name) == (dthreading.Dict, "counts")


def test_repr_shows_size_and_name():
    shown = repr(dthreading.List([1, 2], name="numbers"))
    assert "size=2" in shown
    assert "'numbers'" in shown


def test_old_group_error_says_what_to_upgrade(group):
    group.machine.limits = dataclasses.replace(group.machine.limits, machine_version=3)
    with pytest.raises(TypeError, match=r"Dict 'counts' needs dthreading 0\.3\.0 or later"):
        dthreading.Dict(name="counts")["key"] = 1
