# SPDX-License-Identifier: Apache-2.0
"""What proxies raise, and what methods raise to make their callers wait and go on."""

import builtins
from typing import Any


class ConCoordException(Exception):
    """The root of all below."""


class Timeout(ConCoordException, TimeoutError):
    """Never raised, as in ConCoord 1.1; programs name it all the same."""


class ConnectionError(ConCoordException, builtins.ConnectionError):
    """No replica has answered. The call has not happened."""


class BlockingReturn(ConCoordException):
    """Ends a method, and keeps what it has changed. Its caller waits until another method answers him."""

    def __init__(self, returnvalue: Any = None) -> None:
        self.returnvalue = returnvalue


class UnblockingReturn(ConCoordException):
    """Ends a method with `returnvalue`, and answers those who wait: `unblockeddict` is {command: answer}."""

    def __init__(self, returnvalue: Any = None, unblockeddict: dict[Any, Any] | None = None) -> None:
        self.returnvalue = returnvalue
        self.unblocked = unblockeddict or {}
