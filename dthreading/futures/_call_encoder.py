# SPDX-License-Identifier: Apache-2.0
"""Encodes the calls of a batch within its limits in bytes. Consecutive calls share the pickle of a large callable.

Each call is still one whole pickle for its worker. So it gets a fresh copy of the callable, fails alone, and keeps the
identity of an argument that is part of the callable.
"""

from contextlib import suppress
from types import BuiltinMethodType, FunctionType, MethodType, MethodWrapperType, ModuleType, NoneType
from typing import Final

from dthreading.futures._messages import CallContent, EncodedCall, SplitCall, encode, has_connection
from dthreading.wire.values import ItemStart

BATCH_BYTES_MAX: Final = 256 * 1024
"""A larger call travels alone, so that no other call fails with it if the group refuses it. A callable that all calls
of the batch share does not count.
"""

UNPACKED_BYTES_MAX: Final = 64 * 1024 * 1024
"""Limits a batch whose calls share a callable, since its worker holds the callable's bytes once for each call."""

SHARED_BYTES_MIN: Final = 4096
"""A smaller callable is pickled with each call, since sharing it would save little."""

_BOUND_METHODS: Final = (MethodType, BuiltinMethodType, MethodWrapperType)
_WITHOUT_DATA: Final = (ModuleType, FunctionType, type, NoneType)


class CallEncoder:
    """Serves one batch. It must not be kept, since the program may change a callable before it submits more calls."""

    def __init__(self) -> None:
        self._holder: object = None
        """The object with the data of the latest callable: a method's instance, or else the callable itself."""
        self._start: ItemStart | None = None
        """The encoded `_holder`, if it is shared."""
        self._common_start = b""
        """The start of all calls that were added; empty if they differ."""
        self._calls = 0
        self._unpacked_bytes = 0

    def encode(self, content: CallContent) -> EncodedCall:
        """Returns the encoded call, or raises the error that its future is to get."""
        function = content[0]
        holder = function.__self__ if type(function) in _BOUND_METHODS else function
        if holder is not self._holder or self._start is not None:
            with suppress(Exception):  # `encode` raises the proper error
                if body := self._encode_in_parts(holder, content):
                    return body
        return encode(content, "The function or one of its arguments")

    def try_add(self, body: EncodedCall) -> bool:
        """Adds a call to the batch's size if that stays within the limits. Returns whether it has.

        If all added calls have equal starts, this makes them one object, since pickle shares only identical objects.
        The call may have another copy, from a batch in which it did not fit.
        """
        common_start = self._common_start_with(body)
        calls = self._calls + 1
        unpacked_bytes = self._unpacked_bytes + len(body)
        unshared_bytes = unpacked_bytes - calls * len(common_start)
        if unshared_bytes > BATCH_BYTES_MAX or unpacked_bytes > UNPACKED_BYTES_MAX:
            return False
        self._common_start = common_start
        self._calls = calls
        self._unpacked_bytes = unpacked_bytes
        if isinstance(body, SplitCall) and common_start:
            body.start = common_start
        return True

    def _common_start_with(self, body: EncodedCall) -> bytes:
        """The start that the call shares with all added ones; empty if there is none."""
        if isinstance(body, bytes):
            return b""
        if not self._calls:
            return body.start
        if body.start == self._common_start:
            return self._common_start
        return b""

    def _encode_in_parts(self, holder: object, content: CallContent) -> EncodedCall | None:
        """Returns None if the call is to be encoded in one piece."""
        if holder is not self._holder:
            self._holder = holder
            self._start = _start_of(holder)
        start = self._start
        if start is None:
            return None
        body = SplitCall(start.body, start.rest_of(content))
        if has_connection(body.rest):
            return None
        if SHARED_BYTES_MIN <= len(start.body) <= UNPACKED_BYTES_MAX // 2:
            return body
        self._start = None
        return bytes(body)


def _start_of(holder: object) -> ItemStart | None:
    """Returns the encoded object; None if it has no data, or cannot be sent."""
    if not issubclass(type(holder), _WITHOUT_DATA):
        with suppress(Exception):
            start = ItemStart(holder)
            if not has_connection(start.body):
                return start
    return None
