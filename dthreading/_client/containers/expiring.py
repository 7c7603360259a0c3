# SPDX-License-Identifier: Apache-2.0
"""The operations that take a time to live, `increment` among them, for threads and coroutines."""

import math
import reprlib
from contextlib import suppress
from numbers import Number
from typing import Any, ClassVar, Final

from dthreading._client.containers import steps
from dthreading._client.containers.base import ContainerProxy
from dthreading._client.containers.nested_values import nested
from dthreading._client.containers.nested_values.nodes import Node
from dthreading._client.containers.steps import Step, Steps
from dthreading._client.primitives.durations import Duration, in_seconds
from dthreading._client.session.calls import CALL
from dthreading.wire.limits import DELAY_US_MAX
from dthreading.wire.values import decode_item, encode_item

__all__ = ["Expiring", "ttl_in_us"]

_US_PER_S: Final = 1_000_000


def ttl_in_us(ttl: Duration | None) -> int | None:
    """Converts a time to live to microseconds. None means for ever, and is also the result above `DELAY_US_MAX`."""
    if ttl is None:
        return None
    seconds = in_seconds(ttl)
    if not hasattr(seconds, "__float__"):
        raise TypeError(f"ttl must be a number of seconds, a timedelta or None, not {type(ttl).__name__}")
    if not seconds >= 0:  # also NaN
        raise ValueError(f"ttl must be a non-negative number, not {ttl!r}")
    if seconds * _US_PER_S > DELAY_US_MAX:
        return None
    return math.ceil(float(seconds) * _US_PER_S)


class _MissingError(Exception):
    """Ends the `change` of an increment whose key does not exist."""


class Expiring(ContainerProxy):
    """A container whose entries may have a time to live. Its methods take encoded keys."""

    ttl_advice: ClassVar[str]
    """What to call instead of assigning to an entry that has a time to live."""

    def assign_key(self, key: bytes, value: object) -> Steps[None]:
        """A plain assignment. It does not say whether a time to live is to go on, so it is refused if there is one."""
        if isinstance(value, Node) and (source := nested.own_source(self, key, value)) is not None:
            has_ttl, row = yield from steps.assign_nothing(key)
            if has_ttl:
                raise self._ttl_error(key, value)
            if nested.assign_back(row, source):
                return
        row = yield from steps.assign(key, self.encode_value(value))
        if row is None:
            raise self._ttl_error(key, value)
        nested.note_stored(self, row, value)

    def _ttl_error(self, key: bytes, value: object) -> RuntimeError:
        message = (
            f"{reprlib.repr(self.decode_key(key))} of {self.target} has a time to live, so it was not"
            f" assigned. {self.ttl_advice}"
        )
        if nested.is_live(value):
            message += ". A nested change before the assignment, as by +=, is written already, and stays"
        return RuntimeError(message)

    def store(
        self, key: bytes, value: Any, ttl: Duration | None, expected: int | None = steps.ANY_VERSION
    ) -> Steps[bool]:
        """Stores `value` if the entry has the version `expected`, and returns whether it did."""
        ttl_us = ttl_in_us(ttl)
        may_be_held = isinstance(value, Node) and expected is steps.ANY_VERSION
        if may_be_held and (yield from self.assign_back(key, value)) and (yield from self.touch(key, ttl)):
            return True
        is_stored, row = yield from steps.store_if(key, self.encode_value(value), expected, ttl_us)
        if is_stored:
            assert row is not None
            nested.note_stored(self, row, value)
        return is_stored

    def touch(self, key: bytes, ttl: Duration | None) -> Steps[bool]:
        """Gives an entry a new time to live, and returns whether the entry exists."""
        exists = yield Step("touch", (key, ttl_in_us(ttl)), CALL)
        return bool(exists)

    def increment(self, key: bytes, n: Any, ttl: Duration | None) -> Steps[Any]:
        """Adds `n` to an entry atomically, and returns the sum. `ttl` applies only if this creates the entry.

        The group adds ints and floats in one call. Other numbers, such as Decimals, are added in this process.
        """
        ttl_us = ttl_in_us(ttl)
        if not isinstance(n, Number):
            raise TypeError(f"increment() takes a number, not {type(n).__name__}")
        if type(n) in {int, float}:
            total = yield Step("increment", (key, encode_item(n), ttl_us), CALL)
            if total:  # the encoded sum, unless the group could not add to the stored value
                return decode_item(total)
        return (yield from self._increment_here(key, n, ttl))

    def _increment_here(self, key: bytes, n: Any, ttl: Duration | None) -> Steps[Any]:
        """Adds `n` to an entry by compare-and-set, or else creates it. Returns the sum."""

        def missing() -> None:
            raise _MissingError

        def add(value: Any) -> object:
            try:
                return value + n
            except TypeError as error:
                raise TypeError(f"increment() cannot add {n!r} to a value of type {type(value).__name__!r}") from error

        while True:  # another process may create the entry between the two steps
            with suppress(_MissingError):
                return (yield from self.change(key, add, missing))
            first = 0 + n  # a missing key counts as 0
            is_stored = yield from self.store(key, first, ttl, expected=steps.ABSENT)
            if is_stored:
                return first
