# SPDX-License-Identifier: Apache-2.0
"""The file lock by which a program shows the embedded group that it is still running.

A restarted replica finds the sessions of its previous run. Their processes may have run in another container, or before
a reboot, so their pids prove nothing. A file that exists and is not locked proves that its process is gone.
"""

from __future__ import annotations

import contextlib
import os
from typing import Final

from dthreading._client.discovery import embedded
from dthreading._system.nonces import presence_of
from dthreading._system.os_calls import Descriptor, raised
from dthreading._system.processes import PRESENT, fresh_nonce, lock_file
from dthreading.errors import GroupUnreachable

__all__ = ["present_nonce"]

_locked: Final[list[Descriptor]] = []


def present_nonce() -> bytes:
    """Returns a fresh nonce, and locks the file named after it. If that fails, there is no such file."""
    nonce = fresh_nonce()
    if not any(descriptor.is_ours() for descriptor in _locked):
        with contextlib.suppress(OSError, GroupUnreachable):  # replicas of version 0.1.0 make no such folder
            _locked[:] = [Descriptor(raised(lock_file(f"{embedded.directory()}/{PRESENT}/{presence_of(nonce)}")))]
    return nonce


def _leave_to_parent() -> None:
    while _locked:
        _locked.pop().close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_leave_to_parent)
