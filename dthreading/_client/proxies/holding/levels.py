# SPDX-License-Identifier: Apache-2.0
"""Records which sides of a ReadWriteLock, the reader and the writer, each thread of this process holds.

A *level* is one acquire of a side that its thread has not released yet. All levels of a thread belong to the session of
its outermost one. Threads are identified by their tokens, and an asyncio task counts as a thread.
"""

from typing import Final, NamedTuple

from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.process_records import Record, outliving

__all__ = ["OWN_TOKEN", "Level", "Levels", "has_side", "refuse_upgrade", "without_last"]

OWN_TOKEN: Final = 0
"""In the place of a token: the group knows the hold by its holder's own."""


class Level(NamedTuple):
    """One acquire that was not released yet. A thread's levels of the same side are equal.

    `fence` and `session` come from the group's grant, and are 0 while the lock is local to its process.
    """

    writes: bool
    """True for the writer, and False for the reader."""
    fence: int = 0
    session: int = 0
    token: int = OWN_TOKEN
    """The token by which the group knows the hold: see asyncio's `Side`."""


def has_side(levels: tuple[Level, ...], *, writes: bool) -> bool:
    """Whether any of the levels is of that side."""
    return any(level.writes == writes for level in levels)


def refuse_upgrade(levels: tuple[Level, ...], writes: bool) -> None:
    """Raises RuntimeError if a thread with only the reader wants the writer: two such threads would deadlock."""
    if writes and levels and not has_side(levels, writes=True):
        raise RuntimeError("cannot acquire the writer while holding the reader: release the reader first")


def without_last(levels: tuple[Level, ...], writes: bool) -> tuple[Level, tuple[Level, ...]]:
    """Returns the innermost level of that side, and the remaining levels. Raises RuntimeError if it is not held."""
    for index in reversed(range(len(levels))):
        if levels[index].writes == writes:
            return levels[index], levels[:index] + levels[index + 1 :]
    raise RuntimeError("cannot release un-acquired lock")


class Levels(Record):
    """The levels of one lock in this process."""

    __slots__ = ("by_thread", "forker_held")

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self.by_thread: dict[int, tuple[Level, ...]] = {}
        """Each thread's levels, outermost first. A thread replaces only its own entry, so no mutex is needed."""
        self.forker_held = False
        """Whether the forking thread held the lock, so that this process may reach its parent's release."""

    def note(self, thread: int, levels: tuple[Level, ...]) -> None:
        """Replaces that thread's levels.

        While anything is held, `outliving` keeps this record alive, since a later proxy of the lock may release it.
        """
        if levels:
            self.by_thread[thread] = levels
        else:
            self.by_thread.pop(thread, None)
        if not self.by_thread:
            outliving.discard(self)
        if self.by_thread and self._outlives_proxies:  # not `else`: another thread may have acquired meanwhile
            outliving.add(self)
        if levels:
            fencing.note(self, thread, levels[0].session)
            self.stop_keeping_others(levels[0].session)

    def session_of(self, task: int) -> int:
        """The session of that task's or thread's hold; 0 if it has none."""
        levels = self.by_thread.get(task)
        if not levels:
            return 0
        return levels[0].session

    def fences(self, thread: int, session: int) -> bool:
        """Whether the thread was granted either side in that session, and has not released it."""
        levels = self.by_thread.get(thread)
        return levels is not None and levels[0].session == session

    def fence_of(self, thread: int) -> int:
        """The fence of that task's or thread's outermost level; 0 if it has none."""
        levels = self.by_thread.get(thread)
        return levels[0].fence if levels else 0

    def is_held_by(self, task: int, session: int) -> bool:
        """The same as `fences`, under the name by which the asyncio classes query their records of holds."""
        return self.fences(task, session)

    def has(self, session: int) -> bool:
        """Whether any thread has a level of that session. The entries are copied, since other threads change them."""
        return any(levels[0].session == session for levels in list(self.by_thread.values()))

    def forget_all(self) -> None:
        self.by_thread.clear()
        outliving.discard(self)

    def leave_to_parent(self, forker: int) -> None:
        """Empties the record in a forked child. `forker` is the token that its thread had in the parent."""
        if forker in self.by_thread:
            self.forker_held = True
        self.forget_all()
