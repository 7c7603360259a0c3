# SPDX-License-Identifier: Apache-2.0
"""What the tasks of this process have taken of one object and not given back: holds, permits, items.

A thread makes one call at a time, so to the group its number says which of its takes is meant. A task may have many
calls under way, and another task may give back what it took. So here each take has a number of its own.
"""

import _thread
import asyncio
import weakref
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from dthreading.connection.event_loops import running_loop
from dthreading.connection.thread_ids import Ticket, thread_token
from dthreading.primitives.process_records import Record, is_own, outliving

__all__ = ["NOBODY", "Take", "Takes", "new_ticket", "task_token"]

TAKES_MAX: Final = 16_384
"""So many are remembered of one object, and the oldest is forgotten: many programs never call `task_done`."""

NOBODY: Final = 0
"""In the place of a task's number: it was taken while the object was private."""

_tasks: Final[weakref.WeakKeyDictionary["asyncio.Task[Any]", Ticket]] = weakref.WeakKeyDictionary()


def _running_task() -> "asyncio.Task[Any] | None":
    loop = running_loop()
    return None if loop is None else asyncio.current_task(loop)


def new_ticket() -> Ticket:
    """For one call of the running task."""
    return Ticket(_running_task())


def task_token() -> int:
    """The number of the running task; outside of any, that of the thread."""
    task = _running_task()
    if task is None:
        return thread_token()
    return (_tasks.get(task) or _tasks.setdefault(task, Ticket(task))).token


class Take(NamedTuple):
    """One grant."""

    task: int
    ticket: Ticket
    session: int
    fence: int = 0

    @property
    def token(self) -> int:
        """What the group takes for the number of its thread."""
        return self.ticket.token


def _of_this_process(takes: Iterable[Take]) -> Iterator[Take]:
    return (take for take in takes if not take.session or is_own(take.session))


class Takes(Record):
    """Those of one object, oldest first."""

    __slots__ = ("_all", "_by_task", "_updating", "unwinding")

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self.unwinding: int | None = None
        """The thread that has forked this process while tasks had something. It is in no task any more, and may come to
        the end of its parent's `async with`."""
        self._all: OrderedDict[int, Take] = OrderedDict()
        self._by_task: dict[int, OrderedDict[int, Take]] = {}
        self._updating = _thread.RLock()  # for loops in several threads

    def note(self, take: Take) -> None:
        """It was granted."""
        with self._updating:
            token = take.token
            self._all[token] = self._by_task.setdefault(take.task, OrderedDict())[token] = take
            if len(self._all) > TAKES_MAX:
                self.forget(next(iter(self._all.values())))
            if self._outlives_proxies:
                outliving.add(self)

    def latest(self, task: int) -> Take | None:
        """That of this task, else that of any: the hold of a lock."""
        with self._updating:
            return next(_of_this_process(reversed(self._by_task.get(task, self._all).values())), None)

    def give_back(self, task: int) -> Take | None:
        """Takes the one off the record that this task means: its oldest in its latest session, else the oldest of any
        task, which is one that may be lost.
        """
        with self._updating:
            own = self._by_task.get(task)
            if own is not None:
                session = next(reversed(own.values())).session
                take = next((one for one in own.values() if one.session == session), None)
            else:
                take = None if task == self.unwinding else next(_of_this_process(self._all.values()), None)
            if take is not None:
                self.forget(take)
            return take

    def forget(self, take: Take) -> None:
        """It is given back."""
        with self._updating:
            token = take.token
            if self._all.pop(token, None) is None:
                return
            own = self._by_task[take.task]
            del own[token]
            if not own:
                del self._by_task[take.task]
            if not self._all:
                outliving.discard(self)

    def has(self, session: int) -> bool:
        with self._updating:
            return any(take.session == session for take in self._all.values())

    def takers(self, session: int) -> dict[int, int]:
        if not self._updating.acquire(blocking=False):
            return {}
        try:
            return {take.token: 1 for take in self._all.values() if take.session == session}
        finally:
            self._updating.release()

    def forget_all(self) -> None:
        self._all.clear()
        self._by_task.clear()
        outliving.discard(self)

    def leave_to_parent(self, forker: int) -> None:
        del forker  # it has a new number by now
        self.unwinding = thread_token() if self._all else None
        self._updating._at_fork_reinit()  # type: ignore[attr-defined]  # noqa: SLF001 - made for this
        self.forget_all()
