# SPDX-License-Identifier: Apache-2.0
"""A program that uses the embedded group locks a file in that group's folder for as long as it runs.

A replica that starts finds the sessions of its last life. Their processes may have been in another container, or have
run before the machine was booted, so their numbers say nothing. A file that is there and not locked does.
"""

from __future__ import annotations

import contextlib
import os
from typing import Final

from dthreading.connection import embedded
from dthreading.connection.os_calls import Descriptor, raised
from dthreading.errors import GroupUnreachable
from dthreading.wire.nonces import presence_of
from dthreading.wire.processes import PRESENT, fresh_nonce, lock_file

__all__ = ["present_nonce"]

_locked: Final[list[Descriptor]] = []


def present_nonce() -> bytes:
    """A fresh nonce, and the file that it names is locked. Where that cannot be, there is no such file."""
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
