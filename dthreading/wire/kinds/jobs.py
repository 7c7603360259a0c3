# SPDX-License-Identifier: Apache-2.0
"""The formats and limits of *jobs*, which are the items of a queue that have an id."""

from typing import Final

__all__ = ["ENDED_STATES", "FINISH_BLOCK", "RESULT_BYTES_MAX", "RESULT_NOT_KEPT", "WireStatus"]

type WireStatus = tuple[str, bytes, str | None, int, bytes]
"""A job's state, encoded result, error, attempt and lane. An empty result stands for None."""

ENDED_STATES: Final = frozenset({"done", "failed"})
"""The states at which `result` stops waiting."""

FINISH_BLOCK: Final = "finish_block"
"""The operation that ends a block with an *outcome*: the encoded result, or else a str that says why it is missing."""

RESULT_BYTES_MAX: Final = 1024 * 1024
"""The largest result that a queue keeps. A result travels in one piece, and every replica keeps it in memory."""

RESULT_NOT_KEPT: Final = "the result was not kept: "
"""Begins the error of a job that is done without its result."""
