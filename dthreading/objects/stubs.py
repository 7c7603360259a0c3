# SPDX-License-Identifier: Apache-2.0
"""Stubs for a class's methods in a calling process: functions with the same signature that pass on one value for each
parameter. So Python itself checks the arguments, and raises its usual errors.
"""

import functools
from collections.abc import Callable
from inspect import Parameter, Signature
from types import FunctionType
from typing import Any, TypeGuard

from dthreading.wire.classes.marks import parameters_of

__all__ = ["is_stub", "mark_as_stub", "stub"]


def stub(function: Callable[..., object], method: object) -> Callable[..., Any]:
    """A function with the signature of `function` that returns `self._shared_call(method, [each argument])`.

    `method` is passed on as it is. The function is compiled from text, since binding the arguments with
    `inspect.Signature` would slow down every call.
    """
    parameters = parameters_of(function)
    signature = Signature([Parameter("__self__", Parameter.POSITIONAL_ONLY), *map(_printable, parameters)])
    values = ", ".join(parameter.name for parameter in parameters)
    source = f"def stub{signature}:\n return __self__._shared_call(__method__, [{values}])"
    namespace: dict[str, Any] = {"__method__": method}
    exec(compile(source, f"<{function.__qualname__}>", "exec"), namespace)  # noqa: S102 - only parameter names vary
    _set_defaults(namespace["stub"], parameters)
    return functools.update_wrapper(namespace["stub"], function)


def is_stub(member: object) -> TypeGuard[Callable[..., object]]:
    """Whether a member of a proxy's class is a stub. `update_wrapper` gives each stub a `__wrapped__`."""
    return isinstance(member, FunctionType) and hasattr(member, "__wrapped__")


def mark_as_stub(getter: Callable[..., object]) -> None:
    """Makes `is_stub` true of a hand-written getter that calls `self._shared_call`."""
    # `inspect.signature` follows `__wrapped__`, so the placeholder takes one argument, as a getter does.
    vars(getter)["__wrapped__"] = lambda _: None


def _printable(parameter: Parameter) -> Parameter:
    """The parameter without its annotation, and with None for its default, whose `repr` may not be valid source."""
    if parameter.default is Parameter.empty:
        return Parameter(parameter.name, parameter.kind)
    return Parameter(parameter.name, parameter.kind, default=None)


def _set_defaults(function: FunctionType, parameters: list[Parameter]) -> None:
    """Gives the compiled function the real defaults, in place of the None that `_printable` has put in its source."""
    positional = []
    keyword = {}
    for parameter in parameters:
        if parameter.default is Parameter.empty:
            continue
        if parameter.kind is Parameter.KEYWORD_ONLY:
            keyword[parameter.name] = parameter.default
        else:
            positional.append(parameter.default)
    function.__defaults__ = tuple(positional)
    function.__kwdefaults__ = keyword
