# SPDX-License-Identifier: Apache-2.0
"""Closes the local lock of a private Lock or RLock, without making its users wait. There are three ways:

- It is free: the counterpart need not even exist in the group, since its first user makes it.
- It is held: the counterpart is acquired for the holder, who must still be the same afterwards.
- It changes holders faster than the group answers: the move acquires it itself, and closes it as free.

Each attempt fails if a thread uses the lock meanwhile: see `lock_closing`.
"""

# ruff: noqa: B007 - `for taken in ...`: see `interpreter`

import contextlib
from typing import Any, Final, Protocol

from dthreading._client.local.lock_closing import Closing
from dthreading._client.process.interpreter import NOBODY, LocalHolder, wait_for_exits
from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.holding.grants import HeldGrant
from dthreading._client.session.calls import RELEASE, Answer
from dthreading.errors import GroupUnreachable

__all__ = ["close", "close_free"]

ACQUIRE_EVERY: Final = 3
"""One in this many attempts takes the third way."""

ACQUIRE_S: Final = 0.02
"""How long it then waits for the lock."""


class _Movable(Protocol):
    """A `LocalOwnable`, which documents these."""

    lock: Any
    closing: Closing | None
    counterpart: Any

    def confirm_open(self) -> bool: ...
    def holder(self) -> LocalHolder: ...
    def make_counterpart(self) -> Any: ...
    def acquire_for(self, holder: LocalHolder, counterpart: Any) -> tuple[int, Answer]: ...


def close(local: _Movable) -> None:
    """Repeats attempts until one succeeds. The caller has routed the lock's releases through `_release`."""
    attempts = 0
    while local.confirm_open() and not close_free(local):
        wait_for_exits()  # a release that began before that routing does not check for a closing
        attempts += 1
        if attempts % ACQUIRE_EVERY == 0:
            _acquire_and_close(local)
        else:
            _close_held(local)


def close_free(local: _Movable) -> bool:
    """Closes the local lock if it is free. Returns whether it did."""
    closing = local.closing = Closing()
    return local.holder() is NOBODY and closing.close(NOBODY)


def _acquire_and_close(local: _Movable) -> None:
    """Tries to acquire the local lock, and to close it as free."""
    taken = False
    try:
        for taken in map(local.lock.acquire, (True,), (ACQUIRE_S,)):  # noqa: B912
            break
        # A greater depth means that this thread held the RLock already, so it is not free.
        if taken and local.confirm_open() and local.holder().depth == 1:
            # This thread excludes all others, so the closing is decided before they can see it and make it fail.
            closing = Closing()
            closing.close(NOBODY)
            local.closing = closing
    finally:
        if taken:
            with contextlib.suppress(RuntimeError):  # a signal handler has released it
                local.lock.release()


def _close_held(local: _Movable) -> None:
    """Acquires the counterpart for the holder and closes the local lock, unless the holder leaves meanwhile.

    The call to the group takes time, so the holder is read again afterwards. If it has changed, the counterpart is
    released and the lock stays local.
    """
    holder = local.holder()
    if holder is NOBODY:
        return
    counterpart = local.counterpart = local.counterpart or local.make_counterpart()
    token, (fence, session) = local.acquire_for(holder, counterpart)
    if not session or fence is False:  # without an answer, or with a refusal
        raise GroupUnreachable(f"{counterpart.target} is held, and to share it the group has to answer")
    try:
        # Any use of the lock makes a closing fail, so each one has the depth that the holder has at that moment.
        while local.confirm_open():
            closing = local.closing = Closing()
            now = local.holder()
            if now is NOBODY or now.ident != holder.ident:
                break
            counterpart.holds.note(HeldGrant(token, None, session, fence, inner=now.depth - 1))
            fencing.note_moved(counterpart.holds, token, session)
            closing.close(now)
    finally:
        if local.confirm_open():  # the hand-over has failed
            counterpart.holds.forget_all()
            counterpart.call("release", counterpart.release_arguments(token, fence), RELEASE)
