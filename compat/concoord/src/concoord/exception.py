# SPDX-License-Identifier: Apache-2.0
"""The exceptions that proxies raise, and those that methods raise to block and unblock their callers."""

import builtins
from typing import Any


class ConCoordException(Exception):
    """The base class of these exceptions."""


class Timeout(ConCoordException, TimeoutError):
    """Never raised, as in ConCoord 1.1, but programs refer to it."""


class ConnectionError(ConCoordException, builtins.ConnectionError):
    """No replica has answered, and the call had no effect."""


class BlockingReturn(ConCoordException):
    """Ends a method and keeps its changes. The caller waits until another method unblocks it."""

    def __init__(self, returnvalue: Any = None) -> None:
        self.returnvalue = returnvalue


class UnblockingReturn(ConCoordException):
    """Ends a method with `returnvalue`, and unblocks the waiting calls in `unblockeddict`, a {command: answer}."""

    def __init__(self, returnvalue: Any = None, unblockeddict: dict[Any, Any] | None = None) -> None:
        self.returnvalue = returnvalue
        self.unblocked = unblockeddict or {}
