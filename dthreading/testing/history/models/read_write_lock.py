# SPDX-License-Identifier: Apache-2.0
"""The model of ReadWriteLock.

Each operation names its side last, True for the writer: acquire(blocking, timeout, writes) answers True, False, or the
fence of the grant; release(writes); locked(writes).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from dthreading.testing.history.models.locks import acquire_may_fail
from dthreading.testing.history.models.model import Answers, Calls, Estimates, Model, ranked
from dthreading.testing.history.recorded import Call, Error

__all__ = ["ReadWriteLock"]


class Level(NamedTuple):
    """One acquire that is not released yet."""

    session: str
    thread: str
    writes: bool
    unheard: int = 0
    """The number of the call, if its thread never received the grant."""


class Held(NamedTuple):
    """The lock's state."""

    levels: tuple[Level, ...]
    """Sorted."""
    fence: int
    """The highest fence known to have been granted."""


class ReadWriteLock(Model):
    """`dthreading.ReadWriteLock`: while one thread holds the writer, no other holds either side."""

    def initial(self) -> Held:
        return Held((), 0)

    def do_acquire(self, state: Held, call: Call) -> Answers:
        asked, fence = Level(call.session, call.thread, call.arguments[2]), call.fence
        others = [level for level in state.levels if level[:2] != asked[:2]]
        own = {level.writes for level in state.levels if level[:2] == asked[:2] and not level.unheard}
        if asked.writes and own == {False}:
            yield Error("RuntimeError"), state
            return
        if state.levels and not own and acquire_may_fail(call):
            yield False, state  # also a reader among readers: a writer may wait ahead of it
        if any(asked.writes or level.writes for level in others):
            return
        if fence is None or fence > state.fence or asked.writes in own:
            level = asked if call.is_settled else asked._replace(unheard=call.number)
            yield fence or True, Held(tuple(sorted([*state.levels, level])), max(fence or 0, state.fence))

    def do_release(self, state: Held, call: Call) -> Answers:
        levels = list(state.levels)
        if (level := Level(call.session, call.thread, call.arguments[0])) in levels:
            levels.remove(level)
            yield None, state._replace(levels=tuple(levels))
        else:
            yield Error("RuntimeError"), state

    def do_locked(self, state: Held, call: Call) -> Answers:
        yield any(level.writes == call.arguments[0] for level in state.levels), state

    def ended(self, state: Held, session: str) -> Iterator[Held]:
        yield state._replace(levels=tuple([level for level in state.levels if level.session != session]))

    def undone(self, state: Held, call: Call) -> Iterator[Held]:
        yield state._replace(levels=tuple([level for level in state.levels if level.unheard != call.after]))

    def equivalence_key(self, call: Call) -> None:
        """No two calls are equivalent: each level belongs to its thread."""

    def estimates(self, calls: Calls) -> Estimates:
        """Fences tell the order of the grants, each at the first call that names it."""
        granted = {call.fence: call for call in reversed(calls) if call.fence is not None}
        return ranked(granted[fence] for fence in sorted(granted))
