# SPDX-License-Identifier: Apache-2.0
"""Histories of containers: correct ones pass, and a write that bypasses the history is found."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta

import pytest

import dthreading
from dthreading.testing.history import History

pytestmark = pytest.mark.usefixtures("_quiet_names", "group")


def use_dict(shared, number):
    shared.change("hits", lambda hits: hits + 1, 0)
    shared[number % 2] = [number]
    shared.update(a=number)
    shared.setdefault("b", number)
    shared.wait_for("hits")
    with suppress(KeyError):
        del shared[0]
    return shared.pop("b", None), shared.get(1), 0 in shared, len(shared), dict(shared.items())


def use_expiring(shared, number):
    shared.increment("hits")
    shared.set(number % 2, number, ttl=number % 3 * 1000)
    shared.add(0, number, ttl=0)
    return shared.touch(1, None if number % 2 else 0), shared.get(0), len(shared), shared.copy()


def use_set(shared, number):
    shared.add(number % 3)
    shared.symmetric_difference_update([1, 7])
    shared.discard(0)
    with suppress(KeyError):
        shared.pop()
    return 1 in shared, len(shared), set(shared)


def use_list(shared, number):
    shared.extend([number, 0])
    shared.change(0, abs)
    with suppress(IndexError):
        shared[5] = shared.pop(0)
    return list(shared), shared.wait_for(bool)


def use_array(shared, number):
    shared[number % 2] = shared[0] + 1


def use_value(shared, number):
    shared.value += number
    shared.increment(2)
    shared.change(lambda value: value + 1)


def use_namespace(shared, number):
    shared.a = getattr(shared, "a", 0) + number
    with suppress(AttributeError):
        del shared.a


USES = {
    "Dict": (dthreading.Dict, use_dict, lambda shared: shared.update(hits=-5)),
    "ttl": (dthreading.Dict, use_expiring, lambda shared: shared.update(hits=-5)),
    "Set": (dthreading.Set, use_set, lambda shared: shared.update([-5, -6])),
    "List": (dthreading.List, use_list, lambda shared: shared.append(-5)),
    "Array": (lambda: dthreading.Array("i", 2), use_array, lambda shared: shared.__setitem__(0, -5)),
    "Value": (lambda: dthreading.Value(0), use_value, lambda shared: shared.set(-5)),
    "Namespace": (dthreading.Namespace, use_namespace, lambda shared: setattr(shared, "a", -5)),
}


@pytest.mark.parametrize("fault", ["vanishes without a ttl", "comes back"])
def test_only_an_entry_with_a_ttl_may_vanish_and_only_for_good(fault):
    history = History()
    shared = history.watch(dthreading.Dict())
    shared.set("key", 1, ttl=0 if fault == "comes back" else 1000)
    shared.touch("key", None)
    shared.watched.pop("key", None)
    assert shared.get("key") is None
    if fault == "comes back":
        history.check()
        shared.watched["key"] = 1
        shared.get("key")
    with pytest.raises(AssertionError):
        history.check()


@pytest.mark.parametrize(("make", "use", "bypass"), USES.values(), ids=list(USES))
def test_history_passes_until_unrecorded_write(make, use, bypass):
    history = History()
    shared = history.watch(make())
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(use, [shared] * 6, range(6)))
    history.check(settled=True)
    bypass(shared.watched)
    use(shared, 1)
    with pytest.raises(AssertionError):
        history.check()


@pytest.mark.parametrize("kind", USES)
def test_history_passes_after_saving_and_loading(kind):
    make, use, _ = USES[kind]
    history = History()
    use(history.watch(make()), 1)
    loaded = History.from_json(history.to_json())
    loaded.check(settled=True)
    assert loaded.to_json() == history.to_json()


def test_history_with_timedelta_as_ttl_can_be_saved():
    history = History()
    ttl = timedelta(days=1, seconds=2, microseconds=3)
    history.watch(dthreading.Dict()).set("key", 1, ttl)
    (call,) = History.from_json(history.to_json()).calls
    assert call.arguments == ("key", 1, ttl)
