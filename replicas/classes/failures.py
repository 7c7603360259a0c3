# SPDX-License-Identifier: Apache-2.0
"""The exceptions by which a worker gives up a call, and the limit on the growth of its states.

`CallRefused` fails one call, and `Corrupted` ends the whole worker. `StateCapacity` raises the former for a call that
would make an object grow while the group is full.
"""

from enum import IntEnum
from typing import Final

from dthreading.wire import refusal_texts

# --- Exceptions


class CallRefused(Exception):
    """A call is refused, and has changed nothing. The exception's `args` go into the log as the call's outcome.

    Args:
        code: selects the exception that the caller raises; see `dthreading.errors`.
        message: the text of that exception.
        *details: its further arguments.

    """

    def __init__(self, code: str, message: str, *details: object) -> None:
        super().__init__(code, message, *details)
        self.code = code
        self.message = message
        self.details = details


class Corrupted(BaseException):
    """The worker's state cannot be trusted any more. `code` and `message` are those of a `CallRefused`.

    It is a BaseException, so that it is not handled as an error of the user's code.
    """

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message


# --- The limit on growth

IMAGE_RESERVE_PERCENT: Final = 10
"""The percentage by which an image may exceed its limit through calls that may use the reserve."""


class Allowance(IntEnum):
    """Says how far a call may make its object grow when the group is full."""

    ORDINARY = 0
    RESERVE = 1
    """The call may use the reserve, since the group may need such calls in order to drain."""
    UNLIMITED = 2
    """The call is never refused, since it would not be run again."""


class StateCapacity:
    """The bytes by which the pickled states of one worker may still grow. There is no limit until `set` is called.

    Only the worker can refuse just the call that would grow, and let the others of its batch go on. So the leader sends
    it the free capacity from time to time, and the worker subtracts what it has added since.
    """

    def __init__(self) -> None:
        self._free: int | None = None
        self._reserve = 0
        self._refusal = ""
        self._image_bytes_max = 0

    def set(self, free: int, reserve: int, refusal: str, image_bytes_max: int) -> None:
        """Takes the fields of `Tag.CAPACITY`."""
        self._free, self._reserve, self._refusal = free, reserve, refusal
        self._image_bytes_max = image_bytes_max

    def fits(self, growth: int) -> bool:
        """Whether the states may grow by so much without the reserve."""
        return self._free is None or growth <= self._free

    def take(self, growth: int, image_bytes: int, allowance: Allowance, *, loaded_bytes: int) -> None:
        """Counts a change of a state. Raises CallRefused if it grows and does not fit.

        `image_bytes` is the new size of the state without its tables, and `loaded_bytes` that size when it was loaded.
        """
        if self._free is None:
            return
        if growth > 0 and allowance is not Allowance.UNLIMITED:
            free, image_bytes_max = self._free, self._image_bytes_max
            if allowance is Allowance.RESERVE:
                free += self._reserve
                image_bytes_max = max(image_bytes_max, loaded_bytes) * (100 + IMAGE_RESERVE_PERCENT) // 100
            if growth > free:
                raise CallRefused("limit", self._refusal)
            if image_bytes > image_bytes_max:
                why = f"an object may have {self._image_bytes_max} bytes outside its large dicts: split it up"
                raise CallRefused("limit", f"{why}, or {refusal_texts.MORE_CAPACITY}")
        self._free -= growth
