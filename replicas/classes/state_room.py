# SPDX-License-Identifier: Apache-2.0
"""How much the states in a worker may still grow before the group is full.

Only the worker can refuse just the call that would grow, and let the others of its batch go on. The leader sends it the
room from time to time, and the worker subtracts what it has added since.
"""

from __future__ import annotations

from dthreading.wire import refusal_texts
from replicas.classes.failures import CallRefused

__all__ = ["StateRoom"]


class StateRoom:
    """The room of one worker, in bytes of pickled state. It is unlimited until `set` is called."""

    def __init__(self) -> None:
        self._free: int | None = None
        self._reserve = 0
        self._refusal = ""
        self._image_bytes_max = 0

    def set(self, free: int, reserve: int, refusal: str, image_bytes_max: int) -> None:
        """Takes the fields of `Tag.ROOM`."""
        self._free, self._reserve, self._refusal = free, reserve, refusal
        self._image_bytes_max = image_bytes_max

    def take(self, growth: int, image_bytes: int, *, may_use_reserve: bool) -> None:
        """Counts a change of a state. Raises CallRefused if it grows and does not fit.

        `image_bytes` is the new size of the state without its tables.
        """
        if self._free is None:
            return
        if growth > 0 and growth > self._free + (self._reserve if may_use_reserve else 0):
            raise CallRefused("limit", self._refusal)
        if growth > 0 and image_bytes > self._image_bytes_max:
            why = f"an object may have {self._image_bytes_max} bytes outside its large dicts: split it up"
            raise CallRefused("limit", f"{why}, or {refusal_texts.MORE_ROOM}")
        self._free -= growth
