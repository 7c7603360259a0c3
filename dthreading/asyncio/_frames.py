# SPDX-License-Identifier: Apache-2.0
"""Finds the frames that belong to an `async with` block: that of its statement, and of a generator around it."""

import inspect
from types import FrameType
from typing import Final

__all__ = ["generator_around", "statement_frame"]

_WRAPPERS: Final = frozenset({"__aenter__", "__aexit__", "enter_async_context"})
"""The functions that enter and exit a block for their caller."""


def statement_frame(frame: FrameType) -> FrameType:
    """Skips `_WRAPPERS` from `frame` outwards, to the `async with` statement or the code that uses an exit stack."""
    while frame.f_code.co_name in _WRAPPERS and frame.f_back is not None:
        frame = frame.f_back
    return frame


def generator_around(frame: FrameType) -> FrameType | None:
    """The frame of the asynchronous generator that can suspend the block while its task goes on outside, if any.

    `frame` is a result of `statement_frame`. The generator of an `asynccontextmanager`, which `__aenter__` runs, does
    not count, since its task stays inside the block when it yields. The search goes on at the statement that uses it.
    """
    while frame.f_code.co_flags & inspect.CO_ASYNC_GENERATOR:
        if frame.f_back is None or frame.f_back.f_code.co_name != "__aenter__":
            return frame
        frame = statement_frame(frame.f_back)
    return None
