# SPDX-License-Identifier: Apache-2.0
"""Stubs for a class's methods in a calling process: functions with the same signature that pass on one value for each
parameter. So Python itself checks the arguments, and raises its usual errors.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from inspect import Parameter, Signature
from typing import Any

from dthreading.wire.classes.marks import parameters_of

__all__ = ["stub"]


def stub(function: Callable[..., Any], method: Any) -> Callable[..., Any]:
    """A function with the signature of `function` that returns `self._shared_call(method, [each argument])`."""
    others = parameters_of(function)
    bare = [Parameter(one.name, one.kind, default=one.empty if one.default is one.empty else None) for one in others]
    signature = Signature([Parameter("__self__", Parameter.POSITIONAL_ONLY), *bare])
    values = ", ".join(one.name for one in others)
    text = f"def stub{signature}:\n return __self__._shared_call(__method__, [{values}])"
    names: dict[str, Any] = {"__method__": method}
    exec(compile(text, f"<{function.__qualname__}>", "exec"), names)  # noqa: S102 - made of a signature
    made: Any = names["stub"]
    given = [one for one in others if one.default is not Parameter.empty]
    made.__defaults__ = tuple([one.default for one in given if one.kind is not Parameter.KEYWORD_ONLY])
    made.__kwdefaults__ = {one.name: one.default for one in given if one.kind is Parameter.KEYWORD_ONLY}
    return functools.update_wrapper(made, function)
