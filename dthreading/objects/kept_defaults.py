# SPDX-License-Identifier: Apache-2.0
"""Keeps the default of a mapping's `get` and `pop` in the calling process.

A default such as `object()`, which a mapping pattern passes too, cannot be sent, and a copy would have another
identity. So the call sends a placeholder. If the method returns that, the caller gets its own default.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from dthreading.objects.class_info import ClassInfo
from dthreading.objects.class_proxy import DEFAULT_PLACEHOLDER, Method
from dthreading.wire.classes.data import SCALARS

__all__ = ["keeping_default"]

_LIBRARIES: Final = frozenset({"collections", "collections.abc", "sortedcontainers.sorteddict"})
"""The modules whose `get` and `pop` do nothing with the default but return it, as those written in C do."""


def keeping_default(stub: Callable[..., object], info: ClassInfo) -> Callable[..., object]:
    """Wraps the stub if it is that of a mapping's `get` or `pop`. Any other is returned as it is."""
    if stub.__name__ not in {"get", "pop"} or not issubclass(info.cls, Mapping):
        return stub
    only_returns_default = "inherited" in vars(stub) or stub.__module__ in _LIBRARIES

    def is_kept(default: object) -> bool:
        if only_returns_default:
            return type(default) not in SCALARS
        # An override may store or call its default. It has no such use for a sentinel that its class does not know.
        return type(default) is object and not info.codec.knows(default)

    @functools.wraps(stub)
    def method(self: object, /, *arguments: object, **named: object) -> object:
        if len(arguments) > 1 and is_kept(arguments[1]):
            key, default, *rest = arguments
            return stub(_WithDefault(self, default), key, DEFAULT_PLACEHOLDER, *rest, **named)
        if is_kept(named.get("default")):
            return stub(_WithDefault(self, named["default"]), *arguments, **named | {"default": DEFAULT_PLACEHOLDER})
        return stub(self, *arguments, **named)

    return method


class _WithDefault(NamedTuple):
    """Takes the place of `self` in a method's stub, to add the default to the call's `Method`."""

    caller: Any
    default: object

    def _shared_call(self, method: Method, values: list[object]) -> object:
        return self.caller._shared_call(method._replace(kept_default=self.default), values)  # noqa: SLF001
