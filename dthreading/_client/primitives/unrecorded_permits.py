# SPDX-License-Identifier: Apache-2.0
"""Releases permits of a named limit that are not on the caller's record, if the group allows that.

A stray release would admit one holder too many, and for good, since a named semaphore outlasts its programs. Only the
group knows the exceptions: the semaphore is a counter, the permits are on this process's other record (threads and
tasks have one each), or they are those of the parent of a child of `multiprocessing`.
"""

import socket
from collections.abc import Callable

from dthreading._client.proxies.holding.forks import parent_process
from dthreading._system.modules.module_names import readable
from dthreading.wire.kinds.permits import RELEASE_HELD

__all__ = ["release_if_held"]


def release_if_held[T](n: int, call: Callable[[str, tuple[object, ...]], T]) -> T:
    """Releases `n` permits by `call(operation, arguments)`, which must wait for the answer.

    Raises:
        ValueError: neither this process nor its parent holds them.

    """
    parent = parent_process()
    host_and_pid = "" if parent is None else readable(f"{socket.gethostname()}:{parent.pid}")  # as in its label
    return call(RELEASE_HELD, (n, host_and_pid))
