# SPDX-License-Identifier: Apache-2.0
"""Modules that are loaded late, since few programs need them: `with loading(): from ... import ...`.

That may be in any thread, while another one forks. In the middle of an import the child would have one that nobody
ends, and wait for ever when it needs the module itself. So a fork waits until all is loaded.
"""

import contextlib
import os
import threading
from collections.abc import Iterator
from typing import Final

__all__ = ["loading"]

PATIENCE_S: Final = 1.0
"""A fork's other hooks may wait for a thread that has something to load. After so long it does that all the same."""


class _ImportLock:
    """Whose it is: of one thread that loads, or of one that forks."""

    def __init__(self) -> None:
        self.free()

    def free(self) -> None:
        """In a forked child there is nobody else."""
        self.lock = threading.RLock()
        self.process = os.getpid()

    def take(self) -> None:
        self.lock.acquire()

    def give(self) -> None:
        self.lock.release()


_turn: Final = _ImportLock()


@contextlib.contextmanager
def loading() -> Iterator[None]:
    """See above."""
    if _turn.process != os.getpid():  # for a hook of the child that comes before ours
        _turn.free()
    lock = _turn.lock
    is_held = lock.acquire(timeout=PATIENCE_S)
    try:
        yield
    finally:
        if is_held:
            lock.release()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_turn.take, after_in_parent=_turn.give, after_in_child=_turn.free)
