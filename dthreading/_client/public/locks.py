# SPDX-License-Identifier: Apache-2.0
"""Lock and RLock. `local.locks` implements the private ones, `primitives.lock` and `rlock` the shared ones.

No interrupt may come between the call of `release` or `__exit__` and the release of a private lock. So neither has a
Python frame here. `release` calls the implementation itself, and `__exit__` is the implementation's `exit`.
"""

from typing import TYPE_CHECKING, Any, ClassVar, Never

from dthreading._client.local.locks import LocalLock, LocalRLock
from dthreading._client.naming.names import name_given, private_site
from dthreading._client.primitives.arguments import misplaced_argument
from dthreading._client.primitives.lock import LockProxy
from dthreading._client.primitives.rlock import RLockProxy
from dthreading._client.primitives.with_statement import WithBlock, exit_of, forwarding_releases
from dthreading._client.process import deadlines
from dthreading._client.process.interpreter import Forwarded, forwarded_to
from dthreading._client.proxies.handle import choose_name, place
from dthreading._client.proxies.proxy_handle import ProxyHandle, make_proxy, starts_local
from dthreading._system import standard_types

__all__ = ["Lock", "Ownable", "RLock"]


class Ownable(WithBlock, ProxyHandle):
    """The base of Lock and RLock."""

    __slots__ = ()

    _dthreading_impl: LocalLock | LockProxy | LocalRLock | RLockProxy
    _dthreading_local: ClassVar[Any]
    """The class of its local implementation."""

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
        """Whether anybody holds it, in any process. A round trip to the group, unless this process keeps it."""
        return self._dthreading_impl.locked()

    @property
    def fence(self) -> int | None:
        """The fence of this thread's hold, or else of this process's latest one. None if the process holds none.

        Each hold of a lock has a larger fence than all earlier ones in its group. Record it in the resource that the
        lock protects before you read, and write only if no larger one was recorded since. Otherwise a holder that was
        paused can still write late.

        Raises:
            LockLost: the lease has ended, and the hold with it.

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
        """Acquire the lock. Returns True if it was acquired, and False if others held it for too long.

        The thread that holds an RLock adds a level of recursion instead.

        Args:
            blocking: if false, return at once instead of waiting.
            timeout: the most seconds to wait for other holders; -1 for no limit.

        Raises:
            GroupUnreachable: no replica answered for one lease, or for the timeout if that is longer. A call
                that waits without limit also waits through an outage.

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


class Lock(Ownable, standard_types.Lock):  # type: ignore[misc]
    """`threading.Lock` for all processes that use the group.

    Args:
        name: locks with the same name are the same lock, in every process. Without a name, a lock that a module or
            class body assigns to a variable is shared by the processes that run that file. Any other lock is private:
            another process has it only if it is passed on, by pickling or by a fork.
        private: if true, the lock is private wherever it is made, without a warning.
        temporary: if true, a named object lasts for one run of its programs, as an unnamed one does.

    Raises:
        ValueError: `name`, `private` and `temporary` contradict each other.

    """

    __slots__ = ()
    __module__ = "dthreading"
    _dthreading_kind = "Lock"
    _dthreading_local = LocalLock
    _dthreading_proxy = LockProxy
    _dthreading_impl: LocalLock | LockProxy

    @forwarded_to("_dthreading_impl")
    def release(self) -> None:
        """Release the lock. Any thread of the holding process may, and if it has no `name`, any other process too.

        Raises:
            RuntimeError: it is not locked, or it has a `name` and this process does not hold it.
            LockLost: the hold has ended with the session, an operator or another process has released it, or it belongs
                to the process that forked this one. The message says which. Nothing was released.

        """

    def _acquire_restore(self, _state: object) -> None:
        """Ends the wait of a Condition, ours or `threading`'s, which has to return with its lock."""
        with deadlines.deadline(None):
            self.acquire()

    def __repr__(self) -> str:
        cls = type(self)
        return f"<{self._dthreading_impl.state_for_repr()} {cls.__module__}.{cls.__qualname__} object {place(self)}>"


class RLock(Ownable, standard_types.RLock):  # type: ignore[misc]
    """`threading.RLock` for all processes that use the group: its holder may acquire it again.

    Args:
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.

    """

    __slots__ = ()
    __module__ = "dthreading"
    _dthreading_kind = "RLock"
    _dthreading_local = LocalRLock
    _dthreading_proxy = RLockProxy
    _dthreading_impl: LocalRLock | RLockProxy

    @forwarded_to("_dthreading_impl")
    def release(self) -> None:
        """Release one level of recursion; the last one frees the lock.

        Raises:
            RuntimeError: this thread does not hold it.
            LockLost: the hold has ended with the session, an operator has released it, or it belongs to the process
                that forked this one.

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


forwarding_releases.update({Lock: Lock.release, RLock: RLock.release})
