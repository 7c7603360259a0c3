# SPDX-License-Identifier: Apache-2.0
"""The operations that take a time to live, `increment` among them, for threads and coroutines."""

from __future__ import annotations

import math
from contextlib import suppress
from numbers import Number
from typing import Any, ClassVar

from dthreading._client.containers import nested, steps
from dthreading._client.containers.base import Container
from dthreading._client.containers.steps import Step, Steps
from dthreading._client.session.calls import CALL
from dthreading.wire.limits import DELAY_US_MAX
from dthreading.wire.values import decode_item, encode_item

__all__ = ["Expiring"]


def _ttl_us(ttl: Any) -> int | None:
    """A time to live as the group takes it; None: for ever."""
    if ttl is None:
        return None
    if not hasattr(ttl, "__float__"):
        raise TypeError(f"ttl must be a number of seconds or None, not {type(ttl).__name__}")
    if not ttl >= 0:
        raise ValueError(f"ttl must be a non-negative number, not {ttl!r}")
    return None if ttl * 1_000_000 > DELAY_US_MAX else math.ceil(float(ttl) * 1_000_000)


def _is_ours(cls: type) -> bool:
    return cls.__module__.partition(".")[0] == "dthreading"


class _MissingError(Exception):
    """The key has vanished in the middle of an increment."""


class _LeftToSubclass:
    """A method that yields to a subclass's `__getattr__`, which may stand for an entry of that name."""

    def __init__(self, name: str, method: Any) -> None:
        self._name, self._method = name, method

    def __get__(self, instance: Any, owner: type) -> Any:
        if instance is not None:
            with suppress(AttributeError, KeyError):
                if (found := instance.__getattr__(self._name)) is not None:
                    return found
        return self._method.__get__(instance, owner)


class Expiring(Container):
    """Its methods take encoded keys."""

    _proxy_later_methods: ClassVar[tuple[str, ...]] = ()
    """The methods that this class has gained since its first release."""

    def __init_subclass__(cls, **keywords: Any) -> None:
        """Lets a subclass keep its own meaning of those names, also if a later base or `__getattr__` provides it."""
        super().__init_subclass__(**keywords)
        for name in cls._proxy_later_methods:
            ours, *others = (base for base in cls.__mro__ if name in vars(base))
            if not _is_ours(ours) or ours is cls:
                continue
            if foreign := [base for base in others if not _is_ours(base)]:
                setattr(cls, name, vars(foreign[0])[name])
            elif hasattr(cls, "__getattr__"):
                setattr(cls, name, _LeftToSubclass(name, vars(ours)[name]))

    def _proxy_store(self, key: bytes, value: object, ttl: float | None, expected: int | None = None) -> Steps[bool]:
        ttl_us = _ttl_us(ttl)
        is_stored, row = yield from steps.store_if(key, self._proxy_encode_value(value), expected, ttl_us)
        if is_stored:
            assert row is not None
            nested.stored(self, row, value)
        return is_stored

    def _proxy_touch(self, key: bytes, ttl: float | None) -> Steps[bool]:
        return bool((yield Step("touch", (key, _ttl_us(ttl)), CALL)))

    def _proxy_increment(self, key: bytes, n: Any, ttl: float | None) -> Steps[Any]:
        """The group adds ints and floats. Other numbers are added here, by `change`."""

        def missing() -> None:
            raise _MissingError

        def added(value: Any) -> Any:
            try:
                return value + n
            except TypeError as error:
                raise TypeError(f"increment() cannot add {n!r} to a value of type {type(value).__name__!r}") from error

        ttl_us = _ttl_us(ttl)
        if not isinstance(n, Number):
            raise TypeError(f"increment() takes a number, not {type(n).__name__}")
        if type(n) in {int, float} and (total := (yield Step("increment", (key, encode_item(n), ttl_us), CALL))):
            return decode_item(total)
        while True:
            with suppress(_MissingError):
                return (yield from self._proxy_change(key, added, missing))
            if (yield from self._proxy_store(key, first := 0 + n, ttl, 0)):  # type: ignore[operator]
                return first
