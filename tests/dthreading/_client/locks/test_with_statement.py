# SPDX-License-Identifier: Apache-2.0
"""`within` and the decorators, for each kind of lock: named, private, and private but shared on the way."""

import contextlib
import datetime as dt
import inspect
import itertools
import pickle
import sys

import pytest

import dthreading
from tests.tracing import traced

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")

KINDS = ["Lock", "RLock", "Condition", "Semaphore", "BoundedSemaphore", "reader", "writer"]


@pytest.fixture(params=itertools.product(KINDS, ["guard", None]), ids=str)
def pair(request):
    """A lock, and what another thread holds to keep it out."""
    kind, name = request.param
    if kind in {"reader", "writer"}:
        both = dthreading.ReadWriteLock(name=name)
        return getattr(both, kind), both.writer
    lock = getattr(dthreading, kind)(name=name)
    return lock, lock


@pytest.fixture
def is_free(pair, background):
    def attempt():
        if acquired := pair[1].acquire(False):
            pair[1].release()
        return acquired

    return lambda: background(attempt).result()


@pytest.mark.parametrize("seconds", [0, 5, None, float("inf")])
def test_within_holds_free_lock_for_the_block(pair, is_free, seconds):
    with pair[0].within(seconds):
        assert not is_free()
    assert is_free()


@pytest.mark.parametrize(("seconds", "message"), [(0, "is not free"), (0.001, "not acquired within 0.001 s")])
def test_within_raises_busy_and_skips_the_block(pair, is_free, background, seconds, message):
    def enter():
        with pytest.raises(dthreading.Busy, match=message) as raised, pair[0].within(seconds):
            raise AssertionError
        return raised.value

    with pair[1]:
        assert isinstance(background(enter).result(), TimeoutError)
    assert is_free()


def test_within_releases_lock_that_was_shared_in_the_block(pair, is_free):
    with pair[0].within(0):
        pickle.dumps(pair[0])
    assert is_free()


@pytest.mark.parametrize("decorator", [lambda lock: lock, lambda lock: lock.within(0)])
def test_decorated_function_runs_under_the_lock(pair, is_free, decorator):
    @decorator(pair[0])
    def divide(a, *, by):
        """Divides."""
        assert not is_free()
        return a / by

    assert divide(6, by=2) == 3
    with pytest.raises(ZeroDivisionError):
        divide(6, by=0)
    assert is_free()
    assert (divide.__name__, divide.__doc__, str(inspect.signature(divide))) == ("divide", "Divides.", "(a, *, by)")


def test_decorated_method_raises_busy():
    lock = dthreading.Lock(name="guard")

    class Report:
        @lock.within(0)
        def write(self):
            return self

    report = Report()
    assert report.write() is report
    with lock, pytest.raises(dthreading.Busy, match="Lock 'guard'"):
        report.write()


def test_within_reports_lost_lock(late_group):
    with pytest.raises(dthreading.LockLost), dthreading.Lock(name="guard").within(1):
        late_group.lose(late_group.own)


@pytest.mark.parametrize(
    ("seconds", "error"),
    [
        (-1, ValueError),
        (float("nan"), ValueError),
        ("1", TypeError),
        (print, TypeError),
        (dt.timedelta(1), TypeError),
    ],
)
def test_within_refuses_bad_seconds(seconds, error):
    with pytest.raises(error, match="number of seconds"):
        dthreading.Lock().within(seconds)


def test_subclass_may_have_its_own_within():
    class Timed(dthreading.Lock):
        def __init__(self):
            super().__init__(name="guard")
            self.within = 3

    lock = Timed()
    assert lock(lock.locked)()


@pytest.mark.parametrize("seconds", [0, 5])
def test_within_has_no_truth_value(pair, seconds):
    with pytest.raises(TypeError, match="use it in a `with` statement"):
        bool(pair[0].within(seconds))


@pytest.mark.parametrize("kind", ["Lock", "RLock", "Condition"])
def test_within_of_private_lock_runs_no_python_code_at_its_end(kind):
    """So no signal handler can run between the block and the release."""
    lock, called = getattr(dthreading, kind)(private=True), []
    before = sys.gettrace()
    with traced(before):
        with lock.within(5):
            sys.settrace(lambda frame, *_: called.append(frame.f_code.co_name))
        sys.settrace(before)
    assert not called


def test_within_can_be_used_again_after_its_lock_was_shared(pair, is_free):
    within = pair[0].within(5)
    with within:
        pickle.dumps(pair[0])
    with contextlib.ExitStack() as stack:
        stack.enter_context(within)
        assert not is_free()
    assert is_free()
