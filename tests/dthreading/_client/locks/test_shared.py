# SPDX-License-Identifier: Apache-2.0
"""Shared Lock and RLock on an in-process group: errors, fences, lost leases, interrupts and copies.

The order of grants is tested with the replicas' state machine.
"""

import copy
import functools
import gc
import itertools
import pickle
import sys
import threading
import weakref

import pytest

import dthreading
from dthreading._client.handles import lifetimes, proxy
from dthreading._client.holds import forks, lock_holds, records
from dthreading._client.holds import interrupts as after_interrupts
from dthreading._client.locks import shared as plain_lock
from dthreading._client.locks import with_statement
from dthreading._client.process import pending_writes
from dthreading._client.session.calls import ACQUIRE, CHANGE, RELEASE, Target
from dthreading._client.transport import runtime
from dthreading.errors import LockLost, WrongGroup
from tests.internals import hold_record, implementation_of, is_resolved, target_of
from tests.tracing import interrupted_at, signalled_at

pytestmark = pytest.mark.usefixtures("_quiet_names", "group")

LOCK_FILES = {module.__file__ for module in (after_interrupts, lock_holds, plain_lock, plain_lock, plain_lock)}

BOTH = pytest.mark.parametrize("kind", ["Lock", "RLock"])


def outcome(function, *arguments, **options):
    """The function's result, or the class and message of its error."""
    try:
        return function(*arguments, **options)
    except Exception as error:
        return type(error), str(error)


@BOTH
@pytest.mark.parametrize(
    ("arguments", "options"),
    [
        ((False, 1), {}),
        ((False, -1), {}),
        ((True, -2), {}),
        ((), {"timeout": -0.5}),
        ((), {"timeout": None}),
        ((), {"timeout": "1"}),
        ((), {"timeout": 1e100}),
        ((), {"timeout": float("inf")}),
        ((), {"timeout": float("nan")}),
        ((), {"timeout": threading.TIMEOUT_MAX}),
        ((), {"blocking": True, "timeout": 0}),
        ((), {"block": True}),
        ((True, 1, 2), {}),
        (([],), {}),
    ],
)
def test_acquire_validates_arguments_like_stdlib(kind, arguments, options):
    """Results, errors and messages are compared with those of the running interpreter's own lock."""
    ours = outcome(getattr(dthreading, kind)().acquire, *arguments, **options)
    theirs = outcome(getattr(threading, kind)().acquire, *arguments, **options)
    if isinstance(theirs, tuple) and theirs[0] is TypeError:
        assert ours[0] is TypeError  # the message begins with "acquire()" or "Lock.acquire()", depending on the version
    else:
        assert ours == theirs


@BOTH
def test_constructor_name_is_keyword_only(kind):
    """`Lock(1)` is as much of an error as in `threading`."""
    with pytest.raises(TypeError):
        getattr(dthreading, kind)(1)
    assert getattr(dthreading, kind)(name="x").name == "x"


@BOTH
def test_lock_and_rlock_are_classes(kind):
    """`isinstance`, annotations and `Lock | None` work."""
    cls = getattr(dthreading, kind)
    assert isinstance(cls(), cls)
    assert (cls | None).__args__ == (cls, type(None))


@BOTH
def test_acquire_free_lock_with_short_timeout_succeeds(kind):
    """The timeout bounds the waiting, not the round trip."""
    assert getattr(dthreading, kind)().acquire(timeout=1e-9) is True


def test_release_unlocked_raises_stdlib_message():
    assert outcome(copy.copy(dthreading.Lock(private=True)).release) == outcome(threading.Lock().release)
    assert outcome(dthreading.RLock().release) == outcome(threading.RLock().release)


# --- fences ---------------------------------------------------------------------------------------------------------


@BOTH
def test_fence_is_set_only_while_held(kind):
    """It is None while the lock is free, grows with each grant, and is the same for all levels of an RLock."""
    lock = getattr(dthreading, kind)()
    assert lock.fence is None
    fences = []
    for _ in range(2):
        with lock:
            fences.append(lock.fence)
            if kind == "RLock":
                with lock:
                    assert lock.fence == fences[-1]
                assert lock.fence == fences[-1]
        assert lock.fence is None
    assert fences[0] < fences[1]


def test_late_release_does_not_free_other_threads_hold(lock, other, background):
    """Another process has released this thread's hold. Its own late release must not free a sibling's later hold."""
    lock.acquire()
    other.call(_target(lock), "release", (None,), RELEASE)  # a lock used as a signal
    background(lock.acquire).result()
    with pytest.raises(LockLost):
        lock.release()
    assert lock.locked()


def test_release_from_other_thread(lock, background):
    """The acquiring thread's record is removed too, so its own next release is an error."""
    lock.acquire()
    background(lock.release).result()
    assert lock.fence is None
    with pytest.raises(RuntimeError, match="release unlocked lock"):
        lock.release()


def test_release_of_private_lock_acquired_by_other_process(other):
    """A lock that one process acquires and another releases is a signal, as between threads."""
    lock = copy.copy(dthreading.Lock(private=True))
    other.call(_target(lock), "acquire", (True, 1), ACQUIRE)
    lock.release()
    assert not lock.locked()


def test_proxies_with_same_name_share_hold_record(lock):
    """The record belongs to the process, so a release names the hold whichever proxy acquired it."""
    lock.acquire()
    second = dthreading.Lock(name="orders")
    second.locked()
    assert second.fence == lock.fence
    second.release()
    assert lock.fence is None


def test_hold_record_outlives_named_proxy(group, lock):
    """Otherwise a new proxy's release would name no fence, and could free another's hold after a lost lease."""
    lock.acquire()
    target = _target(lock)
    del lock
    gc.collect()
    group.lose(group.own)
    other = group.client("another process")
    other.call(target, "acquire", (True, 1), ACQUIRE)
    again = dthreading.Lock(name="orders")
    assert again.locked()
    with pytest.raises(LockLost):
        again.release()
    assert again.locked()


def test_lock_used_as_two_way_signal_suggests_semaphore(group, lock, other):
    """Another process has released our hold and acquired the lock. Releasing again would take it from that holder. A
    semaphore supports signals in both directions.
    """
    lock.acquire()
    other.call(_target(lock), "release", (None,), RELEASE)
    fence = other.call(_target(lock), "acquire", (True, 1), ACQUIRE).value
    for _ in range(2):
        with pytest.raises(LockLost, match=r"another process has released.*Claim"):
            lock.release()
    assert lock.locked()
    other.call(_target(lock), "release", (fence,), RELEASE)

    baton = dthreading.Semaphore(1, name="baton")
    assert baton._value == 1
    for taker, giver in ((group.own, other), (other, group.own), (group.own, other)):
        assert taker.call(target_of(baton), "acquire", (True, 1), ACQUIRE).value is True
        giver.call(target_of(baton), "release", (1,), CHANGE)
    assert baton._value == 1


# --- lost leases ----------------------------------------------------------------------------------------------------


@BOTH
def test_every_use_of_lost_hold_raises_lock_lost(group, kind):
    """Reading the fence, releasing, and reentering an RLock all raise."""
    lock = getattr(dthreading, kind)(name="orders")
    lock.acquire()
    group.lose(group.own)
    with pytest.raises(LockLost):
        _ = lock.fence
    if kind == "RLock":
        with pytest.raises(LockLost):
            lock.acquire()
        assert not lock._is_owned()
        assert lock._recursion_count() == 0
    with pytest.raises(LockLost):
        lock.release()


def test_release_after_loss_does_not_free_new_holder(group, lock):
    """This holds for a second late release too: a forgotten loss would look like a lock that is used as a signal."""
    lock.acquire()
    group.lose(group.own)
    other = group.client("another process")
    other.call(_target(lock), "acquire", (True, 1), ACQUIRE)
    for _ in range(3):
        with pytest.raises(LockLost):
            lock.release()
    assert lock.locked()


def test_acquire_after_loss_gets_greater_fence(group, lock):
    """In a new session, under a greater fence; the old hold stays lost."""
    lock.acquire()
    first = lock.fence
    group.lose(group.own)
    assert lock.acquire()
    assert lock.fence > first
    lock.release()
    assert not lock.locked()


def test_lost_rlock_raises_at_each_release_level(group):
    """Each `with` that ends raises, and after the last one the thread can acquire again."""
    lock = dthreading.RLock(name="orders")
    lock.acquire()
    lock.acquire()
    group.lose(group.own)
    for _ in range(2):
        with pytest.raises(LockLost):
            lock.release()
    assert lock.acquire()
    assert lock._recursion_count() == 1
    lock.release()


def test_with_exit_raises_lock_lost(group, lock):
    """When the body raised nothing, the end of `with` raises."""
    with pytest.raises(LockLost), lock:
        group.lose(group.own)


@BOTH
def test_with_exit_does_not_mask_body_error(group, kind, caplog):
    """The body's error is what the user must see; ours goes to the log."""
    with pytest.raises(ZeroDivisionError), getattr(dthreading, kind)():  # noqa: PT012
        group.lose(group.own)
        _ = 1 / 0
    assert "was not released properly" in caplog.text


# --- interrupts -----------------------------------------------------------------------------------------------------


@BOTH
def test_interrupted_acquire_leaves_no_waiter(group, until_waiting, background, interruptible, kind):
    """Ctrl-C ends the wait at once, and the thread leaves the queue of waiters."""
    lock = getattr(dthreading, kind)(name="orders")
    background(lock.acquire).result()

    def interrupt():
        until_waiting(lock)
        interruptible()

    helper = background(interrupt)
    with pytest.raises(KeyboardInterrupt):
        lock.acquire()
    helper.result()
    lock.locked()  # commands are applied in order, so the withdrawal has been applied after this
    assert len(group.machine.find(_target(lock).namespace, "orders").waiting) == 0


@pytest.mark.parametrize("kind", ["Lock", "RLock", "Semaphore"])
def test_lock_works_after_interrupted_first_use(kind, group, monkeypatch):
    """Ctrl-C comes while the process looks up its record of the object."""
    made = getattr(dthreading, kind)(name="new")
    with monkeypatch.context() as patch:
        patch.setattr(type(implementation_of(made)), "find_record", lambda _: (_ for _ in ()).throw(KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            made.acquire()
    with made:
        pass


def test_interrupted_exit_releases_lock(monkeypatch):
    """The interrupt comes before the release has begun."""
    lock = dthreading.Lock()

    def interrupted(_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(type(implementation_of(lock)), "before_exit", interrupted)
        with pytest.raises(KeyboardInterrupt), lock:
            pass
    assert not lock.locked()


@pytest.mark.parametrize("depth", [1, 2, 3])
def test_rlock_exit_interrupted_at_any_line_releases_one_level(depth):
    files = {with_statement.__file__, *LOCK_FILES}
    step = place = 2  # no handler is in place before the first line
    while place:
        lock = dthreading.RLock(name=f"{depth} {step}")
        for _ in range(depth):
            lock.acquire()
        place = signalled_at(step, functools.partial(lock.__exit__, None, None, None), files)
        assert lock._recursion_count() == depth - 1, place
        assert lock.locked() == (depth > 1), place
        step += 1
    assert step > 10


@BOTH
def test_interrupted_release_completes(kind):
    """The KeyboardInterrupt is raised, and the lock is released all the same."""
    lock = getattr(dthreading, kind)()
    ask = proxy.Proxy.call
    for after in (False, True):
        lock.acquire()
        interrupts = [True]

        def interrupted(self, operation, *arguments, after=after, interrupts=interrupts):
            if operation == "release" and interrupts:
                interrupts.pop()
                if after:
                    ask(self, operation, *arguments)
                raise KeyboardInterrupt
            return ask(self, operation, *arguments)

        proxy.Proxy.call = interrupted
        try:
            with pytest.raises(KeyboardInterrupt):
                lock.release()
        finally:
            proxy.Proxy.call = ask
        assert not lock.locked()
        assert lock.fence is None


@BOTH
@pytest.mark.parametrize("interrupt", [KeyboardInterrupt, TimeoutError], ids=["Ctrl-C", "an alarm's error"])
def test_repeatedly_interrupted_release_completes(kind, interrupt, monkeypatch):
    """Users press Ctrl-C more than once, and the second may come while the first is being handled."""
    lock = getattr(dthreading, kind)()
    ask = proxy.Proxy.call
    hits = []

    def interrupted(self, *arguments):
        hit = hits.pop(0) if hits else None
        if hit == "before":
            raise interrupt
        answer = ask(self, *arguments)
        if hit == "after":
            raise interrupt
        return answer

    for script in itertools.product(["before", "after", None], repeat=4):
        if script[0] is None:
            continue
        lock.acquire()
        hits[:] = script
        with monkeypatch.context() as patch:
            patch.setattr(proxy.Proxy, "call", interrupted)
            with pytest.raises(interrupt):
                lock.release()
        assert not lock.locked(), script
        assert lock.fence is None, script


def test_release_at_recursion_limit_keeps_hold_record(lock):
    """The release may not have been sent. Without the record, a later one would free any holder's lock."""

    def deep(levels, function):
        return deep(levels - 1, function) if levels else function()

    met = 0
    for levels in range(sys.getrecursionlimit() - 60, sys.getrecursionlimit() - 5):
        if not lock.locked():
            lock.acquire()
        try:
            deep(levels, lock.release)
        except RecursionError:
            met += 1
            assert lock.fence or not lock.locked()
    assert met > 5, "the recursion limit was not reached"


def test_interrupted_release_raises_when_group_is_unreachable(lock, monkeypatch, caplog):
    """The lock cannot be released then. The user gets an error after one lease at most."""
    lock.acquire()

    def interrupted(*_):
        raise KeyboardInterrupt

    now = iter(range(1000))
    with monkeypatch.context() as patch:
        patch.setattr(after_interrupts, "monotonic", lambda: next(now))
        patch.setattr(proxy.Proxy, "call", interrupted)
        with pytest.raises(KeyboardInterrupt):
            lock.release()
    assert next(now) < 100
    assert "may still be held" in caplog.text
    lock.release()  # the hold is still on record, so the release can be retried


# --- copies, forks and other uses -------------------------------------------------------------------------------------


@BOTH
def test_pickle_and_copy_refer_to_same_lock(kind):
    """A pickle has the lock's name and its group, so that the receiver can check that it means the same lock."""
    lock = getattr(dthreading, kind)()
    for other in (pickle.loads(pickle.dumps(lock)), copy.copy(lock), copy.deepcopy([lock])[0]):
        assert type(other) is type(lock)
        assert other.name == lock.name
        lock.acquire()
        assert other.locked()
        lock.release()


def test_unpickle_in_other_group_raises_wrong_group(group, lock):
    """It would be another lock of the same name."""
    pickled = pickle.dumps(lock)
    group.own.cluster = "another"
    with pytest.raises(WrongGroup, match="orders"):
        pickle.loads(pickled)


def test_private_lock_lives_until_last_proxy_is_dropped(group, monkeypatch):
    """After that, unpickling creates it again, which is safe because it had no holder."""
    lock = dthreading.Lock()
    target = _target(lock)
    pickled = pickle.dumps(lock)
    del lock
    second = pickle.loads(pickled)  # the sender has already dropped its proxy
    monkeypatch.setattr(lifetimes, "LINGER_S", 0.0)
    dthreading.Lock(name="x").locked()
    assert not second.locked()
    del second
    group.catch_up()
    assert group.machine.find(target.namespace, target.name) is None
    with pickle.loads(pickled):
        assert pickle.loads(pickled).locked()


@BOTH
def test_dropped_lock_is_freed_in_client_and_replicas(group, kind):
    """Neither the client nor the replicas keep anything of it."""
    lock = getattr(dthreading, kind)()
    lock.acquire()
    gone = weakref.ref(lock)
    name = lock.name
    pin = weakref.ref(implementation_of(lock).pin)
    del lock
    assert gone() is None
    assert pin() is None
    dthreading.Lock(name="x").locked()  # the detachment is applied by now
    assert not [place for place in group.machine.registry.objects if place[1] == name]
    assert not [place for place in list(records._known) if place[2] == name]


def test_foreign_thread_gets_no_dummy_thread_object(lock):
    """A thread that was started without `threading` must not get a dummy Thread by acquiring a lock."""
    import _thread

    before = set(threading._active)
    done = _thread.allocate_lock()
    done.acquire()

    def use():
        with lock:
            pass
        done.release()

    _thread.start_new_thread(use, ())
    done.acquire()
    assert set(threading._active) == before


def test_repr_matches_stdlib_and_adds_name(lock):
    assert repr(lock) == f"<unlocked dthreading.Lock object at {id(lock):#x} name='orders'>"
    lock.acquire()
    assert repr(lock).startswith("<locked dthreading.Lock object at ")
    reentrant = dthreading.RLock(name="deep")
    assert repr(reentrant).startswith("<unlocked dthreading.RLock object owner=0 count=0 at ")
    with reentrant, reentrant:
        assert " count=2 at " in repr(reentrant)


def test_repr_with_unreachable_group(group, lock, monkeypatch):
    """Error messages and debuggers call `repr`, so it must not raise."""

    def refuse(*_, **__):
        raise dthreading.GroupUnreachable("no")

    monkeypatch.setattr(group.own, "call", refuse)
    assert repr(lock).startswith("<unknown dthreading.Lock object at ")
    assert repr(dthreading.RLock(name="unreachable")).startswith("<unknown dthreading.RLock object ")


def test_stdlib_condition_works_with_rlock(background, until_waiting):
    """`threading.Condition` uses the private methods of `threading.RLock`."""
    lock = dthreading.RLock()
    condition = threading.Condition(lock)
    with condition, condition:
        assert condition.wait(0.01) is False
        assert lock._recursion_count() == 2
    assert not lock.locked()


def test_release_from_other_thread_targets_latest_hold(group, lock, background):
    """An older hold may be lost and still on record, and its thread may never release it."""
    background(lock.acquire).result()
    group.lose(group.own)
    background(lock.acquire).result()
    lock.release()
    assert not lock.locked()


def test_exit_after_nested_forks_leaves_hold_to_parent(lock):
    """The grandchild reaches the end of the `with` around both forks, as the child does."""
    lock.acquire()
    for _ in range(3):
        hold_record(lock).leave_to_parent(runtime.thread_token())
        with pytest.raises(LockLost, match="forked"):
            lock.__exit__(None, None, None)
    assert lock.locked()


def test_at_fork_reinit_releases_own_hold(lock):
    """In a child nothing is held; called anywhere else it must still leave a usable lock."""
    lock.acquire()
    if isinstance(lock, dthreading.RLock):
        lock.acquire()
    lock._at_fork_reinit()
    assert not lock.locked()


def _target(lock):
    """An attachment of the same object for another client."""
    target = target_of(lock)
    if not is_resolved(lock):
        lock.locked()
    return Target(target.namespace, target.name, target.kind, target.arguments, target.lifetime)


def test_at_fork_reinit_in_child_replaces_only_private_lock(lock, monkeypatch):
    """The standard library calls it in forked children to get a lock that no thread of the parent holds. A named lock
    stays the same lock everywhere.
    """
    private = dthreading.RLock()
    names = private.name, lock.name
    private.acquire()
    monkeypatch.setattr(forks, "_forks", [1])
    for one in (private, lock):
        one._at_fork_reinit()
    assert private.name != names[0]
    assert lock.name == names[1]
    assert private.acquire(False)


def test_nested_rlock_acquire_sends_no_request(group, monkeypatch):
    """Only this process needs to know the depth, so reentering costs no round trip. A wait restores the depth."""
    lock = dthreading.RLock(name="deep")
    changed = dthreading.Condition(lock, name="changed")
    with lock:
        with monkeypatch.context() as alone:
            alone.setattr(type(implementation_of(lock)), "call", lambda *_, **__: pytest.fail("the group was asked"))
            assert lock.acquire()
            assert lock.acquire(False)
            with lock, dthreading.RLock(name="deep"):
                assert lock._recursion_count() == 5
        assert " count=3 " in repr(lock)
        assert changed.wait(0.001) is False
        assert lock._recursion_count() == 3
        state = lock._release_save()
        assert not lock.locked()
        lock._acquire_restore(state)
        lock.release()
        lock.release()
        assert lock.locked()
    assert not lock.locked()
    with pytest.raises(RuntimeError, match="un-acquired"):
        lock.release()


@pytest.mark.parametrize(
    ("kind", "use"),
    [("Lock", "release"), ("RLock", "release"), ("RLock", "_release_save"), ("RLock", "_acquire_restore")],
)
def test_interrupt_at_any_line_keeps_hold_record_consistent(kind, use):
    files = LOCK_FILES
    step = place = 1
    while place:
        lock = getattr(dthreading, kind)(name=f"{kind} {step}")
        lock.acquire()
        state = (lock._release_save(),) if use == "_acquire_restore" else ()
        place = interrupted_at(step, lambda lock=lock, state=state: getattr(lock, use)(*state), files)
        assert lock.locked() == (lock.fence is not None), place
        step += 1
    assert step > 5


def test_nested_acquire_does_not_retake_lost_rlock(group, monkeypatch):
    """Only the group knows whether a release has arrived, and the lease ends just after the acquire has checked it. The
    outer block must not continue as if it held the lock.
    """
    lock = dthreading.RLock(name="again")
    lock.acquire()
    with monkeypatch.context() as away:
        away.setattr(type(implementation_of(lock)), "_release_once", unanswered)
        with pytest.raises(dthreading.errors.GroupUnreachable):
            lock.release()
    group.lose(group.own)
    with monkeypatch.context() as unnoticed:
        unnoticed.setattr(type(implementation_of(lock)), "check_valid", lambda *_: None)
        unnoticed.setattr(type(implementation_of(lock)), "is_owned", lambda *_: True)
        for arguments in ((), (False,)):
            with pytest.raises(dthreading.LockLost):
                lock.acquire(*arguments)
    assert not lock.locked()
    with pytest.raises(dthreading.LockLost):
        lock.release()
    with lock:
        assert lock.locked()


def unanswered(*_):
    raise dthreading.errors.GroupUnreachable("no replica answered")


def test_rlock_acquire_after_unanswered_release_and_loss(group, monkeypatch):
    """The thread has left the block and will not release again, so the lost hold must not block it for ever."""
    lock = dthreading.RLock(name="left")
    with monkeypatch.context() as away, pytest.raises(dthreading.errors.GroupUnreachable), lock:
        away.setattr(type(implementation_of(lock)), "_release_once", unanswered)
    group.lose(group.own)
    with lock:
        assert lock.locked()
    assert not lock.locked()


@pytest.mark.parametrize("leave", ["release", "_release_save"])
def test_rlock_acquire_in_signal_handler_during_release_asks_group(other, monkeypatch, leave):
    """The handler runs while its thread sends the release or waits for the answer. Another process may hold the lock by
    then, whether or not an earlier handler ran before the release was sent.
    """
    lock = dthreading.RLock(name="left")
    ask = proxy.Proxy.call
    met = []

    def handler():
        with lock:
            met.append(lock.locked())

    def slow(self, operation, *arguments, **options):
        if operation != leave.strip("_") or met:
            return ask(self, operation, *arguments, **options)
        handler()
        answer = ask(self, operation, *arguments, **options)
        fence, _ = other.call(_target(lock), "acquire", (False, 1), ACQUIRE).value
        met.append(lock.acquire(False))
        other.call(_target(lock), "release", (fence, 1), RELEASE)
        handler()
        return answer

    lock.acquire()
    with monkeypatch.context() as patch:
        patch.setattr(proxy.Proxy, "call", slow)
        getattr(lock, leave)()
    assert met == [True, False, True]
    assert not lock.locked()
    assert lock.fence is None


def test_undone_rlock_acquire_leaves_no_hold_from_signal_handler(other, monkeypatch):
    """After the grant, one signal handler reenters the RLock and the next one raises. The grant is then undone."""
    lock = dthreading.RLock(name="undone")
    ask = proxy.Proxy.call

    def interrupt(self, operation, *arguments, **options):
        fence, _ = ask(self, operation, *arguments, **options).value
        with monkeypatch.context() as patch:
            patch.setattr(proxy.Proxy, "call", ask)
            with lock:
                pass
        ask(self, "release", (fence, runtime.thread_token()), RELEASE)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(proxy.Proxy, "call", interrupt)
        with pytest.raises(KeyboardInterrupt):
            lock.acquire()
    assert lock._recursion_count() == 0
    other.call(_target(lock), "acquire", (False, 1), ACQUIRE)
    assert lock.acquire(False) is False


def test_rlock_acquire_after_forced_release(group):
    """The thread gets LockLost once. After that it holds the lock only when the group grants it."""
    lock = dthreading.RLock(name="forced")
    lock.acquire()
    lock.acquire()
    fence = lock.fence
    group.own.call(_target(lock), "release_save", (runtime.thread_token(), fence), RELEASE)
    lock.release()
    with pytest.raises(RuntimeError, match="un-acquired"):
        lock.release()
    assert lock.fence is None
    with lock:
        assert lock.locked()
        assert lock.fence > fence
    assert not lock.locked()


def test_release_save_writes_pending_changes_while_hold_fences_them(monkeypatch):
    """`threading.Condition.wait` releases an RLock in this way."""
    lock = dthreading.RLock(name="orders")
    lock.acquire()
    session = implementation_of(lock)._own_hold().session
    fenced = []

    class Source:
        def flush(self, _calling):
            pending_writes.forget(self)
            fenced.append(hold_record(lock).fences(runtime.thread_token(), session))
            return True

    monkeypatch.setitem(pending_writes.sources, Source(), None)
    lock._release_save()
    assert fenced == [True]
