# SPDX-License-Identifier: Apache-2.0
"""The exceptions by which a worker gives up a call."""

__all__ = ["CallRefused", "Corrupted"]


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
