# SPDX-License-Identifier: Apache-2.0
"""Replacements for a few standard modules, so that a class's state means the same in the next worker: one clock for all
purposes, a stable hash of strings, and counters that can be pickled.

Stored data names this module, so it cannot be renamed.
"""

from __future__ import annotations

import builtins
import datetime as dt
import importlib
import sys
from collections.abc import Callable, Iterable
from types import ModuleType
from typing import Any, Final, Self

from dthreading.wire.classes import marks

__all__ = ["Clock", "Count", "Cycle", "constant_copy", "stable_hash", "stand_ins"]

_SHARED: Final = frozenset({list, dict, set, tuple})


class Clock:
    """The time of day, but it never goes back, not even across a change of leader.

    Args:
        own: the machine's clock.
        slack_s: how far the leader's rounded time may be ahead of `own` without moving this clock.

    """

    def __init__(self, own: Callable[[], float], slack_s: float = 0.0) -> None:
        self._own, self._slack_s = own, slack_s
        self._ahead_s = self._last = 0.0

    def told(self, now_ms: int) -> None:
        """Advances the clock to at least this time."""
        self._ahead_s = max(self._ahead_s, now_ms / 1000 - self._own() - self._slack_s)

    def time(self) -> float:
        """As `time.time`."""
        self._last = max(self._last, self._own() + self._ahead_s)
        return self._last

    def time_ms(self) -> int:
        """The time in milliseconds, rounded so that a value given to `told` comes back unchanged."""
        return int(self.time() * 1000 + 0.01)

    def time_ns(self) -> int:
        """As `time.time_ns`."""
        return int(self.time() * 1e6) * 1000


class Count:
    """`itertools.count`, which Python cannot pickle from 3.14 on."""

    def __init__(self, start: Any = 0, step: Any = 1) -> None:
        self.next, self.step = start, step

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        found, self.next = self.next, self.next + self.step
        return found


class Cycle:
    """`itertools.cycle`, likewise."""

    def __init__(self, iterable: Iterable[Any], /) -> None:
        self.items, self.at = tuple(iterable), 0

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        if not self.items:
            raise StopIteration
        found, self.at = self.items[self.at], (self.at + 1) % len(self.items)
        return found


def stand_ins(clock: Clock, *, dates: bool) -> dict[str, ModuleType]:
    """The replacement modules, by name. `dates`: the clock is not the machine's, so `datetime.now()` has
    to use it too.
    """

    def seconds() -> float:
        return clock.time()

    def nanoseconds() -> int:
        return clock.time_ns()

    def replicated(cls: Any = None, /, **_: Any) -> Any:
        return replicated if cls is None else cls

    clocks = ("time", "monotonic", "perf_counter")
    objects = _like("dthreading.objects", marks.__name__, replicated=replicated)
    queue = _like("dthreading.queue", "queue")
    found = [
        _like("time", "time", **dict.fromkeys(clocks, seconds), **{f"{name}_ns": nanoseconds for name in clocks}),
        _like("itertools", "itertools", count=Count, cycle=Cycle),
        _like("dthreading", "threading", objects=objects, queue=queue),  # nobody shares what is inside an object
        objects,
        queue,
    ]
    if dates:
        found.append(_like("datetime", "datetime", **_dates(clock)))
    return {module.__name__: module for module in found}


def _like(name: str, original: str, **instead: Any) -> ModuleType:
    made = ModuleType(name)
    vars(made).update(instead, __getattr__=lambda wanted: getattr(importlib.import_module(original), wanted))
    return made


def _dates(clock: Clock) -> dict[str, type]:
    """Stand-ins for `datetime` and `date` that use this clock, and make instances of the real classes."""

    class StandInType(type):
        def __instancecheck__(cls, value: object) -> bool:
            return isinstance(value, cls.__base__) if cls in made else super().__instancecheck__(value)  # type: ignore[arg-type]

    def stand_in(real: Any, **overrides: Callable[..., Any]) -> type:
        def new(cls: Any, *arguments: Any, **named: Any) -> Any:
            return real.__new__(real if cls in made else cls, *arguments, **named)

        methods = {name: classmethod(function) for name, function in overrides.items()}
        return StandInType(real.__name__, (real,), {"__new__": new, "__slots__": (), **methods})

    def now(cls: Any, tz: Any = None) -> Any:
        return cls.fromtimestamp(clock.time(), tz)

    def today(cls: Any) -> Any:
        return cls.fromtimestamp(clock.time())

    def utcnow(cls: Any) -> Any:
        return now(cls, dt.UTC).replace(tzinfo=None)

    made = [stand_in(dt.datetime, now=now, today=today, utcnow=utcnow), stand_in(dt.date, today=today)]
    return {cls.__name__: cls for cls in made}


def stable_hash(value: Any, /) -> int:
    """`hash` without the per-process salt of strings. Inside `__hash__` it is Python's own, as dicts require."""
    return builtins.hash(value) if sys._getframe(1).f_code.co_name == "__hash__" else _hashed(value)  # noqa: SLF001


def _hashed(value: Any) -> int:
    if type(value) is str or type(value) is bytes:
        from hashlib import blake2b  # noqa: PLC0415 - few ask

        data = value.encode() if isinstance(value, str) else value
        return int.from_bytes(blake2b(data, digest_size=7).digest(), "big")
    return hash(tuple(map(_hashed, value)) if type(value) is tuple else value)


def constant_copy(value: Any) -> Any:
    """A copy of a constant list, dict or set, including the containers in it."""
    kind = type(value)
    if kind not in _SHARED:
        return value
    if _SHARED.isdisjoint(map(type, value.values() if kind is dict else value)):
        return kind(value)
    return {key: constant_copy(one) for key, one in value.items()} if kind is dict else kind(map(constant_copy, value))
