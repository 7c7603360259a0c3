# SPDX-License-Identifier: Apache-2.0
"""The public classes Lock, RLock, ReadWriteLock and Condition for threads.

Each is a *handle*, which passes its calls to the implementation in `_dthreading_impl`. The private implementations are
in `private` and `private_condition`, and the shared ones in `shared` and `shared_condition`. A private one is replaced
by a shared one when the object moves to the group.

No interrupt may come between the call of `release` or `__exit__` and the release of a private lock, or Ctrl-C could
leave the lock held. A signal handler can run at the start of any Python function, so neither method has a Python frame
here. `release` calls the implementation itself, and `__exit__` is the implementation's `exit`. That is why the
definitions of `release` for Lock and RLock have only a docstring: `forwarded_to` replaces them.

`__enter__` and `acquire` have a *fast path* for a private lock that is free. It uses these parts of the implementation:

- Each step of the iterator `attempts` tries to acquire the interpreter's lock without waiting, and yields the result.
- `closing` is None unless a move to the group has begun. During a move, `confirm_acquire` says whether the acquire
  counts. If it does not, the slow path repeats it.
- `undo_acquire` releases the lock after an interrupt. It calls `confirm_acquire` again, and the *claimant*, a new
  object for each acquire, makes that second call give the same result as the first.
"""

# ruff: noqa: SLF001 - the standard library's private methods of locks

import operator
import sys
import warnings
from typing import TYPE_CHECKING, Any, ClassVar, Final, Never
lazy from collections.abc import Callable

from dthreading._client.handles.arguments import ThreadsOnly, as_count, misplaced_argument, named_by_keyword
from dthreading._client.handles.handle import Overridable, choose_name, describe, place
from dthreading._client.handles.private import sharing
from dthreading._client.handles.proxy_handle import ProxyHandle, make_proxy, starts_local, with_name
from dthreading._client.handles.reprs import read_to_show
from dthreading._client.locks.private import LocalLock, LocalReadWriteLock, LocalRLock
from dthreading._client.locks.private_condition import LocalCondition
from dthreading._client.locks.shared import LockProxy, LockSide, ReadWriteLockProxy, RLockProxy
from dthreading._client.locks.shared_condition import ALL_WAITERS, ConditionProxy
from dthreading._client.locks.with_statement import WithBlock, Within, decorate_with_lock, exit_of, forwarding_releases
from dthreading._client.naming import diagnostics, names
from dthreading._client.naming.names import name_given, private_site
from dthreading._client.process import deadlines
from dthreading._client.process.interpreter import Forwarded, forwarded_to
from dthreading._client.transport import runtime
from dthreading._system import stdlib_compat
from dthreading._system.os_calls import monotonic
from dthreading.errors import LockLost
from dthreading.wire.messages import Lifetime

# --- Lock and RLock


class Ownable(WithBlock, ProxyHandle):
    """The base of Lock and RLock."""

    __slots__ = ()

    _dthreading_impl: LocalLock | LockProxy | LocalRLock | RLockProxy
    _dthreading_local: ClassVar[Any]
    """The class of the private implementation."""

    def __init__(
        self, *misplaced: Never, name: str | None = None, private: bool = False, temporary: bool = False
    ) -> None:
        if misplaced:
            raise misplaced_argument(self, misplaced[0])
        cls = type(self)
        if (cls is Lock or cls is RLock) and not (private or temporary):
            # Programs make many locks, so the two usual outcomes of `choose_name` are reached without its other checks.
            if name is not None:
                self._dthreading_impl = cls._dthreading_proxy(cls)
                self._dthreading_impl.set_name(name_given(self, name, alone=True), ())
                return
            if cls._dthreading_may_be_local and (site := private_site(depth=1, kind=cls._dthreading_kind)) is not None:
                self._dthreading_impl = cls._dthreading_local(self, site)
                return
        chosen = choose_name(self, name, private, temporary)
        if starts_local(self, chosen):
            base: Any = RLock if cls._dthreading_kind == "RLock" else Lock
            is_plain = cls.acquire is base.acquire and cls.release is base.release
            self._dthreading_impl = cls._dthreading_local(self, chosen, is_plain)
        else:
            self._dthreading_impl = make_proxy(self, chosen)

    def locked(self) -> bool:
        """Return True if a thread of any process holds the lock.

        For a shared lock, this takes a round trip to the group, unless the group has let this process keep the lock
        because no other process uses it.
        """
        return self._dthreading_impl.locked()

    @property
    def fence(self) -> int | None:
        """The lock's fencing token, a number that is larger for each new holder, or None if this process does not hold
        the lock.

        The value is the fence that the calling thread got when it acquired the lock. A thread that does not hold the
        lock gets the fence of its process's latest hold.

        A holder that is paused can lose the lock without noticing, and then write too late. To prevent that, record the
        fence in the protected resource, such as a database, before you read from it. Then write only if no larger fence
        has been recorded since. Fences of different groups are not comparable.

        Raises:
            LockLost: The process's lease has ended, so it no longer holds the lock.

        """
        return self._dthreading_impl.fence()

    def __enter__(self) -> bool:
        impl: Any = self._dthreading_impl
        taken = claimant = None
        # The fast path takes a private lock that is free. It is written out, since a call would take a third longer.
        # `attempts` is empty for a shared lock, for a subclass that overrides a method, and before the first use.
        try:
            for taken in impl.attempts:  # unlike a call, `for` assigns before a signal handler can run
                if taken and (impl.closing is None or impl.confirm_acquire(claimant := object())):
                    return taken  # type: ignore[no-any-return]
                break
        except BaseException:
            if taken:
                impl.undo_acquire(claimant)
            raise
        return self.acquire()  # which a subclass may override

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquire the lock, and return True, or return False if the lock does not become free in time.

        Waiters get a shared lock in the order in which their calls reached the group. If the calling thread already
        holds an `RLock`, the call increases the recursion level by one, and returns immediately.

        Args:
            blocking: If false, the call returns False instead of waiting for another holder.
            timeout: The maximum number of seconds to wait for other holders, or -1 to wait without a limit. It does not
                include the round trip to the group, so even a short timeout gets a free lock.

        Raises:
            GroupUnreachable: No server answered for one lease, or for `timeout` seconds if that is longer. A call
                without a time limit keeps waiting through an outage instead.

        """
        impl: Any = self._dthreading_impl
        # Other arguments have to be checked first.
        if impl.attempts and (blocking is True or blocking is False) and timeout == -1:  # type: ignore[redundant-expr]
            taken = claimant = None
            try:  # the fast path, as in `__enter__`
                for taken in impl.attempts:
                    if taken and (impl.closing is None or impl.confirm_acquire(claimant := object())):
                        return taken  # type: ignore[no-any-return]
                    break
            except BaseException:
                if taken:
                    impl.undo_acquire(claimant)
                raise
        return impl.acquire(blocking, timeout)  # type: ignore[no-any-return]

    if TYPE_CHECKING:

        def __exit__(self, *error: object) -> None: ...

    else:
        __exit__ = Forwarded(exit_of)

    # --- the private methods that the standard library calls

    def _at_fork_reinit(self) -> None:
        self._dthreading_impl.at_fork_reinit()


# Python's errors for wrong arguments show these names, and users know no Ownable.
Ownable.__init__.__qualname__ = "Lock.__init__"
Ownable.acquire.__qualname__ = "Lock.acquire"


class Lock(Ownable, stdlib_compat.Lock):  # type: ignore[misc]
    """A lock that works like `threading.Lock`, and can be shared by processes on many machines.

    Use it in a `with` statement or as a decorator, or call `acquire()` and `release()`. If the process that holds the
    lock ends, the group releases the lock.

    Args:
        name: The name under which processes share the lock. All locks with the same name, in the same group and
            namespace, are one lock. Without a name, a lock that is assigned to a variable at the top level of a module
            or in a class body is shared by the processes that run that file. Any other lock without a name is private,
            which means that another process gets it only by pickling or by a fork.
        private: If true, the lock is private wherever it is created, and no `PrivateNameWarning` is issued.
        temporary: If true, a named object lasts only for one run of the programs that use it, as an object without a
            name does. The next run starts with a new object.

    Raises:
        ValueError: The arguments contradict each other, as in `Lock(name="orders", private=True)`.

    """

    __slots__ = ()
    __module__ = "dthreading"
    _dthreading_kind = "Lock"
    _dthreading_local = LocalLock
    _dthreading_proxy = LockProxy
    _dthreading_impl: LocalLock | LockProxy

    @forwarded_to("_dthreading_impl")
    def release(self) -> None:
        """Release the lock, so that the next waiter can acquire it.

        Any thread of the process that holds the lock may release it. A lock without a `name` may also be released by
        another process.

        Raises:
            RuntimeError: The lock is not locked, or it has a `name` and this process does not hold it.
            LockLost: This process has lost the lock, because its session has ended or because an operator or another
                process has released the lock. A forked child also gets this error for a lock that its parent holds. The
                message names the cause, and the call has released nothing.

        """

    def _acquire_restore(self, _state: object) -> None:
        """Ends the wait of a Condition, ours or `threading`'s, which has to return with its lock."""
        with deadlines.deadline(None):
            self.acquire()

    def __repr__(self) -> str:
        cls = type(self)
        return f"<{self._dthreading_impl.state_for_repr()} {cls.__module__}.{cls.__qualname__} object {place(self)}>"


class RLock(Ownable, stdlib_compat.RLock):  # type: ignore[misc]
    """A reentrant lock that works like `threading.RLock`, and can be shared by processes on many machines.

    The thread that holds the lock may acquire it again, and must release it once for each time that it has acquired it.

    Args:
        name: The name under which processes share the object. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.

    """

    __slots__ = ()
    __module__ = "dthreading"
    _dthreading_kind = "RLock"
    _dthreading_local = LocalRLock
    _dthreading_proxy = RLockProxy
    _dthreading_impl: LocalRLock | RLockProxy

    @forwarded_to("_dthreading_impl")
    def release(self) -> None:
        """Decrease the recursion level by one, and release the lock if the level reaches zero.

        Raises:
            RuntimeError: The calling thread does not hold the lock.
            LockLost: The thread has lost the lock, because its process's session has ended or because an operator has
                released the lock. A forked child also gets this error for a lock that its parent holds.

        """

    def _is_owned(self) -> bool:
        return self._dthreading_impl.is_owned()

    def _recursion_count(self) -> int:
        return self._dthreading_impl.recursion_count()

    def _release_save(self) -> tuple[int, int]:
        return self._dthreading_impl.release_save()

    def _acquire_restore(self, state: tuple[int, int]) -> None:
        self._dthreading_impl.acquire_restore(state)

    def __repr__(self) -> str:
        state, owner, depth = self._dthreading_impl.state_for_repr()
        cls = type(self)
        return f"<{state} {cls.__module__}.{cls.__qualname__} object owner={owner} count={depth} {place(self)}>"


# While a class still has this `release`, the end of a `with` block may skip it and call the implementation directly.
forwarding_releases.update({Lock: Lock.release, RLock: RLock.release})


# --- ReadWriteLock and its sides


class Side(WithBlock):
    """The read lock or the write lock of a `ReadWriteLock`, as its attributes `reader` and `writer` return them.

    Each is used like an `RLock`. The thread that holds it may acquire it again, and only that thread may release it.
    """

    __slots__ = ("_dthreading_impl",)

    _dthreading_impl: LockSide

    def __init__(self, lock: ReadWriteLock, *, writes: bool) -> None:
        self._dthreading_impl = LockSide(lock, writes=writes)

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquire the read or write lock, and return True, or return False if it does not become available in time.

        Args:
            blocking: If false, the call returns False instead of waiting for other holders.
            timeout: The maximum number of seconds to wait for other holders, or -1 to wait without a limit.

        Raises:
            RuntimeError: The thread tries to acquire `writer` while it holds only `reader`.
            LockLost: The thread had already acquired `reader` or `writer`, and its process's lease has ended since.

        """
        return self._dthreading_impl.acquire(blocking, timeout)

    def release(self) -> None:
        """Decrease the recursion level by one, and release the read or write lock if the level reaches zero.

        Raises:
            RuntimeError: The calling thread does not hold this lock.
            LockLost: The thread has lost the lock, because its process's lease has ended or because an operator has
                released the lock. A forked child also gets this error for a lock that its parent holds.

        """
        self._dthreading_impl.release()

    def locked(self) -> bool:
        """Return True if this read or write lock is held in any process."""
        return self._dthreading_impl.locked()

    @property
    def fence(self) -> int | None:
        """The fencing token of the calling thread, or None if that thread does not hold this read or write lock.

        Each new holder gets a larger fence than all earlier readers and writers. A thread that acquires `reader` while
        it holds `writer` keeps the fence that it has. See `Lock.fence` for how to use a fence.

        Raises:
            LockLost: The process's lease has ended, so the thread no longer holds the lock.

        """
        return self._dthreading_impl.fence()

    def __reduce__(self) -> tuple[object, ...]:
        return getattr, (self._dthreading_impl.lock, self._dthreading_impl.role)

    def __repr__(self) -> str:
        return f"<{self._dthreading_impl.role} of {self._dthreading_impl.lock!r}>"


class ReadWriteLock(ProxyHandle):
    """A lock that admits either many readers or one writer, and can be shared by processes on many machines.

    Write `with lock.reader:` to read, and `with lock.writer:` to write. Callers are served in the order in which they
    arrive, so readers that arrive after a waiting writer wait behind it.

    A thread may acquire again what it already holds, and may acquire `reader` while it holds `writer`. It may not
    acquire `writer` while it holds only `reader`.

    Args:
        name: The name under which processes share the object. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.

    """

    __slots__ = ()
    __module__ = "dthreading"
    _dthreading_kind = "ReadWriteLock"
    _dthreading_proxy = ReadWriteLockProxy
    _dthreading_impl: LocalReadWriteLock | ReadWriteLockProxy

    def __init__(
        self, *misplaced: Never, name: str | None = None, private: bool = False, temporary: bool = False
    ) -> None:
        if misplaced:
            raise misplaced_argument(self, misplaced[0])
        chosen = choose_name(self, name, private, temporary)
        self._dthreading_impl = (
            LocalReadWriteLock(self, chosen) if starts_local(self, chosen) else make_proxy(self, chosen)
        )

    @property
    def reader(self) -> Side:
        """The read lock, which many threads can hold at the same time while no other thread holds `writer`."""
        return Side(self, writes=False)

    @property
    def writer(self) -> Side:
        """The write lock, which one thread holds at a time, and which excludes all other readers and writers."""
        return Side(self, writes=True)

    def __repr__(self) -> str:
        try:
            readers, writers = read_to_show(self._dthreading_impl.status)
        except Exception:  # noqa: BLE001 - repr must not fail; the error comes again at the next use
            return describe(self, "unknown")
        return describe(self, f"readers={readers} writers={writers}")


# --- Condition


def _own_local_lock(chosen: names.Name | names.Site) -> RLock:
    """Makes the lock of a private condition that was given none, named after the condition's place."""
    lock = RLock.__new__(RLock)
    lock._dthreading_impl = LocalRLock(lock, chosen.of_lock() if isinstance(chosen, names.Name) else chosen)
    return lock


def _shared_lock(lock: Lock | RLock | None, named: names.Name) -> Lock | RLock:
    """Returns the lock for a shared condition: `lock`, or else a new RLock with the name `named`.

    All processes need the same lock, so a private one is renamed to `named`. It keeps its name if it has been used in
    the group, or if it has come from a pickle, which names its `origin`.
    """
    if lock is None:
        return with_name(RLock, named)
    impl: Any = lock._dthreading_impl
    if impl.is_local:
        impl.share(diagnostics.SHARED_LOCK, named)
    elif not impl.is_resolved and impl.target.lifetime == Lifetime.PRIVATE and impl.named.origin is None:
        impl.set_name(named, ())
    return lock


def _lock_of(condition: Condition) -> Lock | RLock:
    return condition._dthreading_impl.lock  # type: ignore[no-any-return]


class Condition(ProxyHandle, ThreadsOnly, stdlib_compat.Condition):
    """A condition variable that works like `threading.Condition`, and can be shared by processes on many machines.

    The state that you wait for must be shared too, for example in a `Dict`, since other processes cannot change your
    process's variables.

    Args:
        lock: The underlying lock, which must be a `Lock` or an `RLock` of dthreading. Several conditions may use the
            same lock. By default, the condition creates an `RLock`.
        name: The name under which processes share the condition. If the underlying lock has no name, it gets the name
            `<name>.lock`. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.

    Raises:
        TypeError: `lock` is another kind of lock, such as one of the standard library.

    """

    __module__ = "dthreading"
    _dthreading_kind = "Condition"
    _dthreading_proxy = ConditionProxy
    _dthreading_impl: LocalCondition | ConditionProxy

    _lock = Overridable(operator.attrgetter("_dthreading_impl.lock"), "Private in `threading`, but widely read.")

    @named_by_keyword
    def __init__(
        self,
        lock: Lock | RLock | None = None,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
    ) -> None:
        if lock is not None and not isinstance(lock, Ownable):
            raise TypeError(
                f"a distributed Condition needs a Lock or RLock of dthreading, not a {type(lock).__qualname__}: the"
                " servers manage its waiters, and cannot release a lock that exists in only one process"
            )
        lock_name = None if lock is None else lock._dthreading_impl.named
        if lock_name is not None and lock_name.is_declared_private:  # a shared condition would share the lock
            names.check_name_over_private_lock(name)
            private = True
        chosen = choose_name(self, name, private, temporary)
        if lock is None and starts_local(self, chosen):
            self._dthreading_impl = LocalCondition(self, chosen, _own_local_lock(chosen))
            return
        if lock is not None and starts_local(self, chosen):
            with sharing:  # so that the lock does not move without this condition
                if lock._dthreading_impl.is_local:
                    self._dthreading_impl = LocalCondition(self, chosen, lock)
                    return
        proxy = self._dthreading_impl = make_proxy(self, chosen)
        proxy.lock = _shared_lock(lock, proxy.named.of_lock())

    # --- forwarded to the lock

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquire the underlying lock, and return True, or return False if it does not become free in time.

        `blocking` and `timeout` have the same meaning as in `Lock.acquire()`.
        """
        return _lock_of(self).acquire(blocking, timeout)

    def release(self) -> None:
        """Release the underlying lock."""
        _lock_of(self).release()

    def locked(self) -> bool:
        """Return True if the underlying lock is held in any process."""
        return _lock_of(self).locked()

    @property
    def fence(self) -> int | None:
        """The fencing token of the underlying lock, or None if this process does not hold it. See `Lock.fence`."""
        return _lock_of(self).fence

    def within(self, seconds: float | None) -> Within:
        """Return a context manager that acquires the underlying lock within `seconds`, or raises `Busy`.

        The result also works as a decorator. See `Lock.within()`.
        """
        return Within(_lock_of(self), seconds)

    def __call__[**P, T](self, function: Callable[P, T], /) -> Callable[P, T]:
        """Decorate a function, so that each call of it holds the underlying lock."""
        return decorate_with_lock(self, function)

    def __enter__(self) -> bool:
        return self._dthreading_impl.lock.__enter__()  # type: ignore[no-any-return]  # saves a call

    if TYPE_CHECKING:

        def __exit__(self, *error: object) -> None: ...

    else:
        # Not a method, which could be interrupted before it has released the lock.
        __exit__ = Forwarded(operator.attrgetter("_dthreading_impl.lock.__exit__"))

    def _is_owned(self) -> bool:
        return _lock_of(self)._dthreading_impl.is_owned()

    def _release_save(self) -> tuple[int, int] | None:
        if isinstance(lock := _lock_of(self), RLock):
            return lock._release_save()
        lock.release()
        return None

    def _acquire_restore(self, state: tuple[int, int] | None) -> None:
        _lock_of(self)._acquire_restore(state)  # type: ignore[arg-type]  # None is only for a Lock

    def _recursion_count(self) -> int:
        return lock._recursion_count() if isinstance(lock := _lock_of(self), RLock) else 0

    def _at_fork_reinit(self) -> None:
        _lock_of(self)._at_fork_reinit()
        self._dthreading_impl.at_fork_reinit()

    # --- waiting and waking

    def wait(self, timeout: float | None = None) -> bool:
        """Release the underlying lock, wait for a notification, and acquire the lock again.

        The group releases the lock and starts the wait in one step, so no notification can be missed in between.

        Args:
            timeout: The maximum number of seconds to wait for a notification, or None to wait without a limit.
                Acquiring the lock again can take longer.

        Returns:
            True if the caller was notified, and False if the timeout has passed.

        Raises:
            RuntimeError: The caller does not hold the lock.
            LockLost: The process's lease ended during the wait, and the caller does not hold the lock. Use `wait_for()`
                to go on waiting in that case.

        """
        return self._dthreading_impl.wait(timeout)

    def wait_for[T](self, predicate: Callable[[], T], timeout: float | None = None) -> T:
        """Wait until `predicate()` returns a true value or the timeout has passed, and return the predicate's last
        result.

        If the process loses its session during the wait, this method acquires the lock in a new session, and calls
        `predicate` again.

        Args:
            predicate: A function without arguments. It is called in this process, with the lock held, at the start and
                after each wait.
            timeout: The maximum number of seconds to wait, counted from the first wait, or None to wait without a
                limit. A false predicate always causes one wait, so even `timeout=0` lets other threads acquire the lock
                in between.

        Raises:
            LockLost: The session ended while the caller was holding this lock or another shared object. Or the session
                ended during a wait, and the timeout passed before the caller had the lock again.

        """
        deadline = None
        remaining = timeout
        result = predicate()
        while not result:
            if deadline is not None:
                remaining = deadline - monotonic()
                if remaining <= 0:
                    break
            elif timeout is not None:  # the first wait
                deadline = monotonic() + timeout
            clients = runtime.clients.copy()  # not `runtime.client`: a private condition needs none
            try:
                self.wait(remaining)
            except LockLost as loss:
                if not isinstance(impl := self._dthreading_impl, ConditionProxy) or not impl.reacquire_after_loss(
                    loss, clients, deadline
                ):
                    raise
            result = predicate()
        return result

    def notify(self, n: int = 1) -> None:
        """Wake up to `n` of the threads that wait on the condition, in any process.

        The woken threads return from `wait()` one after the other, as each acquires the lock.

        Raises:
            RuntimeError: The caller does not hold the lock.

        """
        self._dthreading_impl.notify(max(0, as_count(n)))

    def notify_all(self) -> None:
        """Wake all threads that wait on the condition, in any process.

        As in the standard library, this method calls `notify()` if a subclass overrides it.

        Raises:
            RuntimeError: The caller does not hold the lock.

        """
        if getattr(self.notify, "__func__", None) is _OWN_NOTIFY:  # this saves the round trip that counts the waiters
            self._dthreading_impl.notify(ALL_WAITERS)
        else:
            waiters = self._dthreading_impl.count_waiters()
            self.notify(sys.maxsize if waiters is None else waiters)

    def notifyAll(self) -> None:  # noqa: N802 - the standard library's
        """Call `notify_all()`, for which this method is a deprecated alias."""
        warnings.warn("notifyAll() is deprecated, use notify_all() instead", DeprecationWarning, stacklevel=2)
        self.notify_all()

    def __repr__(self) -> str:
        impl = self._dthreading_impl
        return f"<Condition({impl.lock!r}, {impl.count_waiters()}) {place(self)}>"


_OWN_NOTIFY: Final = Condition.notify
