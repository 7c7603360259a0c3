# SPDX-License-Identifier: Apache-2.0
"""A history cannot check transactions. It says so, and never takes their changes for a violation."""

import pytest

import dthreading
from dthreading import queue
from dthreading.testing.history import History, Undecided

pytestmark = pytest.mark.usefixtures("_quiet_names", "group")

STEPS = {
    dthreading.Dict: (lambda t, shared: t.set(shared, "a", 1), len),
    dthreading.Value: (lambda t, shared: t.increment(shared, "value"), lambda shared: shared.value),
    dthreading.Set: (lambda t, shared: t.add(shared, 1), len),
    dthreading.List: (lambda t, shared: t.append(shared, 1), len),
    queue.Queue: (lambda t, shared: t.put(shared, 1), lambda shared: shared.qsize()),
}
"""For each class, a step, and a read that returns 1 after it."""


@pytest.mark.parametrize("cls", STEPS)
def test_step_on_wrapper_is_refused(cls):
    step, read = STEPS[cls]
    history = History()
    shared = history.watch(cls(name="shared"))
    with pytest.raises(TypeError, match="a History cannot check a transaction"), dthreading.Transaction() as t:
        step(t, shared)
    assert not read(shared)
    history.check(settled=True)


@pytest.mark.parametrize("step", ["expect_missing", "discard"])
def test_step_for_an_absent_key_of_wrapper_is_refused(step):
    shared = History().watch(dthreading.Set(name="shared"))
    with pytest.raises(TypeError, match="a History cannot check a transaction"), dthreading.Transaction() as t:
        getattr(t, step)(shared, 1)


def test_finish_of_wrapper_is_refused_and_returns_job():
    history = History()
    jobs = history.watch(queue.Queue(name="jobs"))
    jobs.put(1)
    with pytest.raises(TypeError, match="a History cannot"), jobs.task(), dthreading.Transaction(finish=jobs):
        pass
    assert jobs.get_nowait() == 1
    history.check(settled=True)


@pytest.mark.parametrize("is_private", [False, True])
@pytest.mark.parametrize("cls", STEPS)
def test_object_that_transaction_has_changed_is_undecided(cls, is_private, tmp_path):
    step, read = STEPS[cls]
    history = History(journal=tmp_path / "journal")
    shared = history.watch(cls(private=True) if is_private else cls(name="shared"), "shared")
    with dthreading.Transaction() as t:
        step(t, shared.watched if is_private else cls(name="shared"))
    assert read(shared) == 1
    for checked in (history, History.merged([History.from_journal(tmp_path / "journal")])):
        with pytest.raises(Undecided, match="cannot check a transaction, and one has used shared"):
            checked.check(settled=True)


def test_other_objects_are_still_checked():
    history = History()
    used, other = (history.watch(dthreading.Dict(name=name)) for name in ("used", "other"))
    with history.watch(dthreading.Lock(name="lock")), dthreading.Transaction() as t:
        t.set(dthreading.Dict(name="unwatched"), "a", 1)
    history.check(settled=True)
    with dthreading.Transaction() as t:
        t.set(used.watched, "a", 1)
    other.watched["a"] = 1
    assert used["a"] == other["a"]
    with pytest.raises(AssertionError, match="other"):
        history.check()
