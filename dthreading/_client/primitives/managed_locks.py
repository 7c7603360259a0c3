# SPDX-License-Identifier: Apache-2.0
"""The lock of a Value or an Array, whose `acquire` takes the arguments of `multiprocessing`'s."""

from __future__ import annotations

from typing import Any

from dthreading._client.primitives.locks import RLock

__all__ = ["ValueLock"]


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
