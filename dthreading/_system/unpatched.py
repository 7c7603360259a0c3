# SPDX-License-Identifier: Apache-2.0
"""Saves some names of `threading` and `queue` as they were when dthreading was imported.

A test that patches `dthreading.local` patches `threading.local`. Most of our modules are loaded at the first use of a
lock, which may be under that patch, so they take such names from here.
"""

from queue import Empty, Full
from threading import (
    TIMEOUT_MAX,
    BrokenBarrierError,
    ExceptHookArgs,
    active_count,
    current_thread,
    enumerate,
    get_ident,
    local,
    main_thread,
)

__all__ = [
    "TIMEOUT_MAX", "BrokenBarrierError", "Empty", "ExceptHookArgs", "Full", "active_count", "current_thread",
    "enumerate", "get_ident", "local", "main_thread",
]  # fmt: skip
