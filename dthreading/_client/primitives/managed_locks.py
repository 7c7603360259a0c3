# SPDX-License-Identifier: Apache-2.0
"""Locks whose `acquire` takes the arguments of `multiprocessing`'s: `timeout=None`, and `block=` for `blocking=`."""

from __future__ import annotations

from typing import Any

from dthreading._client.primitives.conditions import Condition
from dthreading._client.primitives.locks import Lock, RLock

__all__ = ["ManagedCondition", "ManagedLock", "ManagedRLock", "ValueLock"]


class _Acquiring:
    __slots__ = ()

    def acquire(self, blocking: bool = True, timeout: float | None = None, *, block: bool | None = None) -> bool:
        """Acquire it. `block` is another name for `blocking`, and a `timeout` of None means no limit."""
        blocking = blocking if block is None else block
        inherited: Any = super()
        granted: bool = inherited.acquire(blocking, -1 if timeout is None else timeout)
        return granted


class ManagedLock(_Acquiring, Lock):  # type: ignore[misc]
    """The Lock of a Manager."""

    __slots__ = ()


class ManagedRLock(_Acquiring, RLock):  # type: ignore[misc]
    """The RLock of a Manager."""

    __slots__ = ()


class ManagedCondition(_Acquiring, Condition):
    """The Condition of a Manager."""


class ValueLock(RLock):  # type: ignore[misc]
    """The own lock of a Value or an Array. It is pickled as an RLock, so that clients of 0.3.0 can load a Value."""

    __slots__ = ()

    def acquire(self, blocking: bool = True, timeout: float | None = None, *, block: bool | None = None) -> bool:
        """As for a Manager's lock, but `timeout` is ignored if the call does not wait."""
        blocking = blocking if block is None else block
        return super().acquire(blocking, timeout if blocking and timeout is not None else -1)

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        revive, (_, *described) = super().__reduce_ex__(protocol)
        return revive, (RLock, *described)
