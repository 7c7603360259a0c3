# SPDX-License-Identifier: Apache-2.0
"""ReadWriteLock and its sides. The modules of this name in `local` and `primitives` implement them."""

from typing import Never

from dthreading._client.local.read_write_lock import LocalReadWriteLock
from dthreading._client.primitives.arguments import misplaced_argument
from dthreading._client.primitives.read_write_lock import LockSide, ReadWriteLockProxy
from dthreading._client.primitives.with_statement import WithBlock
from dthreading._client.proxies.handle import choose_name, describe
from dthreading._client.proxies.proxy_handle import ProxyHandle, make_proxy, starts_local
from dthreading._client.proxies.showing import read_to_show

__all__ = ["ReadWriteLock", "Side"]


class Side(WithBlock):
    """The `reader` or the `writer` of a ReadWriteLock. It belongs to the thread that has acquired it."""

    __slots__ = ("_dthreading_impl",)

    _dthreading_impl: LockSide

    def __init__(self, lock: ReadWriteLock, *, writes: bool) -> None:
        self._dthreading_impl = LockSide(lock, writes=writes)

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquire this side. `blocking`, `timeout` and the result are as for `Lock.acquire`.

        Raises:
            RuntimeError: this is the writer, and the thread holds only the reader.
            LockLost: the thread holds either side already, and the lease has ended.

        """
        return self._dthreading_impl.acquire(blocking, timeout)

    def release(self) -> None:
        """Release one level of recursion; the last one frees this side.

        Raises:
            RuntimeError: this thread does not hold it.
            LockLost: the lease ended during the hold, an operator took it, or the hold is the parent process's.

        """
        self._dthreading_impl.release()

    def locked(self) -> bool:
        """Whether anybody holds this side, in any process."""
        return self._dthreading_impl.locked()

    @property
    def fence(self) -> int | None:
        """The fence of this thread's hold, as `Lock.fence` is. None if the thread does not hold this side.

        Each hold has a larger fence than all earlier holds of either side. A writer that also acquires the reader keeps
        its fence.

        Raises:
            LockLost: the lease has ended, and the hold with it.

        """
        return self._dthreading_impl.fence()

    def __reduce__(self) -> tuple[object, ...]:
        return getattr, (self._dthreading_impl.lock, self._dthreading_impl.role)

    def __repr__(self) -> str:
        return f"<{self._dthreading_impl.role} of {self._dthreading_impl.lock!r}>"


class ReadWriteLock(ProxyHandle):
    """Many readers or one writer, among all processes that use the group: `with lock.reader:`, `with lock.writer:`.

    Callers are served in arrival order, so a waiting writer keeps later readers out. A thread may acquire again what it
    holds, and the reader while it holds the writer, but not the writer while it holds only the reader.

    Args:
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.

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
        """The side that many may hold at once."""
        return Side(self, writes=False)

    @property
    def writer(self) -> Side:
        """The side that keeps everybody else out."""
        return Side(self, writes=True)

    def __repr__(self) -> str:
        try:
            readers, writers = read_to_show(self._dthreading_impl.status)
        except Exception:  # noqa: BLE001 - repr must not fail; the error comes again at the next use
            return describe(self, "unknown")
        return describe(self, f"readers={readers} writers={writers}")
