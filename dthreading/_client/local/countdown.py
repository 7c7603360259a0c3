# SPDX-License-Identifier: Apache-2.0
"""Limits how long a forked process waits for its parent or its siblings.

The wait is counted in steps and not by a clock, so that a pause of the whole program does not use it up.
"""

from typing import Final

from dthreading.errors import GroupUnreachable

__all__ = ["POLL_S", "Countdown"]

WAIT_S: Final = 60.0
"""The length of the whole wait: enough to move a queue of millions of items."""

POLL_S: Final = 0.01
"""The length of one step."""


class Countdown:
    """The steps that one wait has left. `failure` begins the message of the error that ends it."""

    def __init__(self, failure: str) -> None:
        self._failure = failure
        self._steps_left = round(WAIT_S / POLL_S)

    def count_step(self) -> None:
        """Uses up one step, for which the caller does the waiting. Raises GroupUnreachable if none is left."""
        if self._steps_left <= 0:
            raise GroupUnreachable(f"{self._failure} within {WAIT_S:g} s: is that process stopped?")
        self._steps_left -= 1
