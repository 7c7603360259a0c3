# SPDX-License-Identifier: Apache-2.0
"""Stubs for a class's methods in a calling process: functions with the same signature that pass on one value for each
parameter. So Python itself checks the arguments, and raises its usual errors.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from inspect import Parameter
from typing import Any, Final

from dthreading.wire.classes.marks import parameters_of

__all__ = ["stub"]

_MARKS: Final[dict[Any, str]] = {Parameter.VAR_POSITIONAL: "*", Parameter.VAR_KEYWORD: "**"}


def stub(function: Callable[..., Any], attribute: str, details: Any) -> Callable[..., Any]:
    """A function that returns `self.<attribute>(details, [each argument])`.

    Args:
        function: the method whose signature the stub gets.
        attribute: the method of `self` that the stub calls.
        details: the first argument of that call.

    """
    others = parameters_of(function)
    head, separated, starred = ["__self__"], False, False
    for parameter in others:
        if not separated and parameter.kind is not Parameter.POSITIONAL_ONLY:
            head.append("/")
            separated = True
        if parameter.kind is Parameter.KEYWORD_ONLY and not starred:
            head.append("*")
        starred = starred or parameter.kind in {Parameter.VAR_POSITIONAL, Parameter.KEYWORD_ONLY}
        default = "" if parameter.default is Parameter.empty else "=None"
        head.append(f"{_MARKS.get(parameter.kind, '')}{parameter.name}{default}")
    if not separated:
        head.append("/")
    values = ", ".join(parameter.name for parameter in others)
    text = f"def stub({', '.join(head)}):\n return __self__.{attribute}(__details__, [{values}])"
    names: dict[str, Any] = {"__details__": details}
    exec(compile(text, f"<{function.__qualname__}>", "exec"), names)  # noqa: S102 - made of a signature
    made: Any = names["stub"]
    given = [one for one in others if one.default is not Parameter.empty]
    made.__defaults__ = tuple([one.default for one in given if one.kind is not Parameter.KEYWORD_ONLY])
    made.__kwdefaults__ = {one.name: one.default for one in given if one.kind is Parameter.KEYWORD_ONLY}
    functools.update_wrapper(made, function)
    result: Callable[..., Any] = made
    return result
