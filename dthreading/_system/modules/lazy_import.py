# SPDX-License-Identifier: Apache-2.0
"""Modules that are loaded late, since few programs need them: `with loading(): from ... import ...`.

Such an import may run in one thread while another forks. The child would inherit an import that never ends, and block
when it needs the module. So a fork waits for imports in progress.
"""

import contextlib
import os
import threading
from collections.abc import Iterator
from typing import Final

__all__ = ["loading"]

TIMEOUT_S: Final = 1.0
"""How long an import waits for the lock before it goes on without it.

This prevents a deadlock: while a forking thread holds the lock, another fork hook may wait for the importing thread.
"""


class _ImportLock:
    """Held by a thread that imports, or by one that forks."""

    lock: threading.RLock
    process: int
    """The pid of the process that has made `lock`."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Makes a new lock. A forked child needs one, since it inherits the old lock in its held state."""
        self.lock = threading.RLock()
        self.process = os.getpid()

    def before_fork(self) -> None:
        self.lock.acquire()

    def after_fork(self) -> None:
        self.lock.release()


_import_lock: Final = _ImportLock()


@contextlib.contextmanager
def loading() -> Iterator[None]:
    """Makes other threads' forks wait until the body, which imports a module, has finished."""
    # In a forked child, another fork hook may import before ours has replaced the lock.
    if _import_lock.process != os.getpid():
        _import_lock.reset()
    lock = _import_lock.lock
    is_held = lock.acquire(timeout=TIMEOUT_S)
    try:
        yield
    finally:
        if is_held:
            lock.release()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_import_lock.before_fork, after_in_parent=_import_lock.after_fork, after_in_child=_import_lock.reset
    )
