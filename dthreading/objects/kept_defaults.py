# SPDX-License-Identifier: Apache-2.0
"""Keeps the default of a mapping's `get` and `pop` in the calling process, if it cannot be sent.

An example is `object()`, which a mapping pattern passes too. The call sends a placeholder instead. If the method
returns that, the caller gets its own default. Any other default is copied like any argument, since programs may rely
on changing the result without changing their default.
"""

import functools
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from dthreading.objects.class_info import ClassInfo
from dthreading.objects.class_proxy import DEFAULT_PLACEHOLDER, Method
from dthreading.wire.classes.data import DataCodec, NotPlain
from dthreading.wire.classes.marks import parameters_of

__all__ = ["keeping_default"]

_LIBRARIES: Final = frozenset({"collections", "collections.abc", "sortedcontainers.sorteddict"})
"""The modules whose `get` and `pop` do nothing with the default but return it, as those written in C do."""


def keeping_default(stub: Callable[..., object], info: ClassInfo) -> Callable[..., object]:
    """Wraps the stub if it is that of a mapping's `get` or `pop`. Any other is returned as it is."""
    if stub.__name__ not in {"get", "pop"} or not issubclass(info.cls, Mapping):
        return stub
    only_returns_default = "inherited" in vars(stub) or stub.__module__ in _LIBRARIES
    parameters = parameters_of(stub)

    def is_kept(default: object) -> bool:
        # An override may store or call its default, but has no such use for a bare sentinel.
        if not (only_returns_default or type(default) in {object, sentinel}) or _can_be_sent(default, info.codec):
            return False
        # A wrapper may pass the parameter's own default, by which `pop` knows that it has to raise.
        return all(default is not parameter.default for parameter in parameters)

    @functools.wraps(stub)
    def method(self: object, /, *arguments: object, **named: object) -> object:
        if len(arguments) > 1 and is_kept(arguments[1]):
            key, default, *rest = arguments
            return stub(_WithDefault(self, default), key, DEFAULT_PLACEHOLDER, *rest, **named)
        if "default" in named and is_kept(named["default"]):
            return stub(_WithDefault(self, named["default"]), *arguments, **named | {"default": DEFAULT_PLACEHOLDER})
        return stub(self, *arguments, **named)

    return method


def _can_be_sent(value: object, codec: DataCodec) -> bool:
    try:
        codec.dumps(value)
    except NotPlain:
        return False
    return True


class _WithDefault(NamedTuple):
    """Takes the place of `self` in a method's stub, to add the default to the call's `Method`."""

    caller: Any
    default: object

    def _shared_call(self, method: Method, values: list[object]) -> object:
        return self.caller._shared_call(method._replace(kept_default=self.default), values)  # noqa: SLF001
