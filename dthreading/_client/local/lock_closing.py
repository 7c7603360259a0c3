# SPDX-License-Identifier: Apache-2.0
"""Closes a local lock that other threads may be using, so that only its counterpart in the group is valid afterwards.

One rule makes this safe with and without the GIL: a thread *first* acquires or releases the local lock, and *then*
calls `is_local`. A move does the reverse: it sets up a `Closing`, reads the holder, and completes the closing. So
either the move sees what the thread did, or the thread sees the closing.

Nothing here calls the group.
"""

# ruff: noqa: B007, SLF001 - `for taken in ...: break` is atomic (see `interpreter`); the underscore is for users

from __future__ import annotations

import contextlib
from typing import Final

from dthreading._client.primitives.locks import Ownable, RLock
from dthreading._client.process.interpreter import NOBODY, Decisions, LocalHolder, holder_of

__all__ = ["UNKNOWN_HOLDER", "Closing", "acquire_and_close", "close_free", "is_local", "local_holder"]

ACQUIRE_S: Final = 0.02
"""How long `acquire_and_close` waits for the lock."""

UNKNOWN_HOLDER: Final = LocalHolder(ident=0, depth=1)
"""The holder of a Lock, which has no owner."""


class Closing(Decisions):
    """One attempt of a move to close a local lock, after which only the counterpart is valid.

    The move and the lock's users race to decide the outcome. If a user calls `settle` before the move calls `close`,
    the attempt fails, since the holder that the move has read may be out of date.

    A second race follows if the lock was held: the hold that is now in the group must be *claimed* by one thread only.
    """

    __slots__ = ()

    def close(self, holder: LocalHolder) -> bool:
        """Tries to close with that holder, who then holds the group's lock. Returns whether it succeeded."""
        return self.decide("holder", holder) is not None

    def settle(self) -> LocalHolder | None:
        """Makes the attempt fail if it is undecided. Returns the holder that it has closed with; None if it failed."""
        holder: LocalHolder | None = self.decide("holder", None)
        return holder

    def claim(self) -> bool:
        """Returns True to the first caller only, which takes over the hold that has moved to the group."""
        me = object()
        return self.decide("claimed", me) is me


def is_local(lock: Ownable) -> bool:
    """Whether the local lock is still the valid one. If so, a later move sees all that this thread has done to it.

    The call makes an unfinished `Closing` fail, so the move has to read the holder again.
    """
    closing = lock._local_closing
    return closing is None or closing.settle() is None


def local_holder(lock: Ownable) -> LocalHolder:
    """The holder of the local lock, or NOBODY."""
    if isinstance(lock, RLock):
        return holder_of(lock._local_lock)
    if lock._local_lock.locked():
        return UNKNOWN_HOLDER
    return NOBODY


def close_free(lock: Ownable) -> bool:
    """Closes the local lock if it is free. Returns whether it did."""
    closing = Closing()
    lock._local_closing = closing
    return local_holder(lock) is NOBODY and closing.close(NOBODY)


def acquire_and_close(lock: Ownable) -> None:
    """Tries to acquire the local lock, and to close it as free. Afterwards `is_local` is false if that has succeeded.

    This is for a lock that changes hands faster than the group answers.
    """
    taken = False
    try:
        for taken in map(lock._local_lock.acquire, (True,), (ACQUIRE_S,)):  # no interrupt can lose the result
            break
        # A greater depth means that this thread held the RLock already, so it is not free.
        if taken and is_local(lock) and local_holder(lock).depth == 1:
            # This thread excludes all others, so the closing is decided before they can see it and make it fail.
            closing = Closing()
            closing.close(NOBODY)
            lock._local_closing = closing
    finally:
        if taken:
            with contextlib.suppress(RuntimeError):  # a signal handler has released it
                lock._local_lock.release()
