# SPDX-License-Identifier: Apache-2.0
"""The exceptions by which a worker gives up a call."""

__all__ = ["CallRefused", "Corrupted"]


class CallRefused(Exception):
    """A call is refused, and has changed nothing. The arguments are a code of `dthreading.errors` and a message."""


class Corrupted(BaseException):
    """The worker's state cannot be trusted any more. The arguments are those of a `CallRefused`."""
