# SPDX-License-Identifier: Apache-2.0
"""Two special rules for the methods of `RateLimiter` that count amounts, such as `spend`.

A client's first call of one of these methods is preceded by a read, the *probe*. Unlike a change that has been sent, a
read can be given up. So while the group hangs, that call raises GroupUnreachable and not OutcomeUnknown.

Users' subclasses do not inherit these methods, since they run the source in `ready_bases`, which lacks them. `Withheld`
hides the methods in the proxies of such subclasses.
"""

import weakref
from types import FunctionType
from typing import Final, NoReturn

from dthreading._client.session.calls import WAIT_EVENT
from dthreading._client.transport import runtime
from dthreading.wire.classes.program import READY

PROBE: Final = "can_spend"

WAIT_FOR_GROUP: Final = WAIT_EVENT._replace(needs_answer=True)
"""The policy of `PROBE` before a call that waits at a guard. It waits for the group as long as that call would."""

_METHODS: Final = frozenset(f"RateLimiter.{name}" for name in ("retry_after", "settle", "spend", "try_spend"))

_answered: Final[weakref.WeakSet[object]] = weakref.WeakSet()
"""The clients whose group has answered `PROBE`."""


def needs_probe(ready_name: str, group: str) -> bool:
    """Whether `PROBE` must precede a call of the ready-made method with that qualified name."""
    return ready_name in _METHODS and runtime.client(group) not in _answered


def note_answered(group: str) -> None:
    """Records that the group has answered `PROBE`."""
    _answered.add(runtime.client(group))


class Withheld:
    """Hides a method that the proxy of a subclass would otherwise inherit."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, cls: type) -> NoReturn:
        raise AttributeError(
            f"{cls.__name__} has no attribute {self._name!r}: a subclass of RateLimiter inherits only take and resize"
        )


def is_withheld(member: object, cls: type) -> bool:
    """Whether `cls` does not inherit this member of one of its bases, and so may use the name for something else."""
    counts_amounts = isinstance(member, FunctionType) and member.__module__ == READY and member.__qualname__ in _METHODS
    return cls.__module__ != READY and (counts_amounts or isinstance(member, Withheld))
