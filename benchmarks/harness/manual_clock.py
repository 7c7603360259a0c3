# SPDX-License-Identifier: Apache-2.0
"""Replaces the monotonic clock of this process by one that moves only when it is told to."""

import sys
import time

_now_ns = 1000 * 10**9


def install() -> None:
    """Call before dthreading is imported, which binds the clock's functions."""
    assert "dthreading" not in sys.modules
    time.monotonic = lambda: _now_ns / 1e9
    time.monotonic_ns = lambda: _now_ns
    time.__spec__ = None  # or dthreading would load the real module again


def advance(microseconds: int) -> None:
    global _now_ns  # noqa: PLW0603
    _now_ns += microseconds * 1000
