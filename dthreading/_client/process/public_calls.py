# SPDX-License-Identifier: Apache-2.0
"""Finds the method that the program has called, for an error's message.

A method sends operations with other names, and methods call each other. Reading the stack when a call has failed costs
the calls that succeed nothing.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from types import FrameType

    from dthreading._client.session.calls import PendingCall, Target

__all__ = ["describe", "describe_call"]

_BLOCK_METHODS: Final = frozenset({"__enter__", "__exit__", "__aenter__", "__aexit__"})


def describe(operation: str, target: Target) -> str:
    """Text such as "clear of Dict 'sold'". It names the operation if no method is running, as in the service thread."""
    method = ""
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 - the only way to see who calls
    while frame is not None and str(frame.f_globals.get("__name__")).startswith("dthreading."):
        name = frame.f_code.co_name
        if name in _BLOCK_METHODS:
            method = method or "the with statement"
        elif (not name.startswith("_") or name.endswith("__")) and _is_proxy(frame.f_locals.get("self")):
            method = name
        frame = frame.f_back
    return f"{method or operation} of {target}"


def describe_call(call: PendingCall) -> str:
    """As `describe`. The first argument of a call of a replicated class is the method's name."""
    is_method = call.target.kind == "Object" and call.arguments
    return describe(call.arguments[0] if is_method else call.operation, call.target)


def _is_proxy(owner: object) -> bool:
    return hasattr(type(owner), "_proxy_call") or hasattr(type(owner), "_proxy_request")
