# SPDX-License-Identifier: Apache-2.0
"""Guards the imports that are left until they are needed: `with loading(): from ... import ...`.

Such an import may run in one thread while another forks. The child would inherit an import that never ends, and block
when it needs the module. So a fork waits for imports in progress. It also waits for `getaddrinfo`, which holds locks of
the C library, for example while it loads the resolver's modules.

Another release may have been installed by then: `installation` says which code may import one of our modules late.
"""

import contextlib
import os
import threading
from collections.abc import Iterator
from typing import Final

from dthreading._system.modules.installation import explained_imports
from dthreading._system.os_calls import getpid, monotonic

TIMEOUT_S: Final = 1.0
"""How long an import waits for the lock before it goes on without it.

This prevents a deadlock: while a forking thread holds the lock, another fork hook may wait for the importing thread.
It is also how long a lookup delays forks. One that takes longer is waiting for a name server, without those locks.
"""


class _ImportLock:
    """The lock that a thread holds while it imports or forks, and the lookups for which a fork also waits."""

    lock: threading.RLock
    process: int
    """The pid of the process that has made `lock`."""
    lookups: dict[threading.Lock, float]
    """Each lookup in progress holds one of these locks. The value is when forks stop waiting for it."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Makes a new lock. A forked child needs one, since it inherits the old lock in its held state."""
        self.lock = threading.RLock()
        self.lookups = {}
        self.process = getpid()

    def before_fork(self) -> None:
        self.lock.acquire()
        for running, until in self.lookups.copy().items():
            running.acquire(timeout=max(0.0, until - monotonic()))

    def after_fork(self) -> None:
        self.lock.release()


_import_lock: Final = _ImportLock()


@contextlib.contextmanager
def loading() -> Iterator[None]:
    """Makes other threads' forks wait until the body, which imports a module, has finished."""
    # In a forked child, another fork hook may import before ours has replaced the lock.
    if _import_lock.process != getpid():
        _import_lock.reset()
    lock = _import_lock.lock
    is_held = lock.acquire(timeout=TIMEOUT_S)
    try:
        with explained_imports:
            yield
    finally:
        if is_held:
            lock.release()


@contextlib.contextmanager
def looking_up() -> Iterator[None]:
    """Makes forks wait briefly for the body, which calls `getaddrinfo`. Other lookups and imports do not wait."""
    running = threading.Lock()
    with running:
        try:
            with loading():  # so that no lookup begins during a fork
                _import_lock.lookups[running] = monotonic() + TIMEOUT_S
            yield
        finally:
            _import_lock.lookups.pop(running, None)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_import_lock.before_fork, after_in_parent=_import_lock.after_fork, after_in_child=_import_lock.reset
    )
