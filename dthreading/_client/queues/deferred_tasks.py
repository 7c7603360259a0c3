# SPDX-License-Identifier: Apache-2.0
"""Holds back a `task_done()` of a queue with `redeliver=True` until it is certain which items it means.

`task_done()` does not say which item is done. If its caller has several, the group might drop one that has failed, and
deliver a finished one again. So such calls are only counted, and are sent together once the caller has no other item.
If the process ends before that, all those items go back: some are done twice, and none is lost.

The *caller* is the thread or task if that has taken items itself, and otherwise the process.
"""

import weakref
from collections import defaultdict
from typing import Final
lazy from collections.abc import Callable, Iterator

from dthreading._client.calls import runtime
from dthreading._client.process.interpreter import InternalLock
from dthreading._client.proxies.holding.grants import Grants, HeldGrant
from dthreading._client.proxies.holding.releases import Giving
from dthreading._client.proxies.process_records import ItemOrigin, Record, is_own, record_of
from dthreading.errors import LimitExceeded
lazy from dthreading._client.session.calls import Target

__all__ = ["DEFERRED_TASKS_MAX", "forget_items_of", "report_if_certain"]


DEFERRED_TASKS_MAX: Final = 10_000
"""How many more tasks may be held back than the process had when the first one was. The group keeps their items, and a
caller that always has an item left would make it keep all.
"""

PROCESS: Final = 0
"""In place of the token of a caller that has taken no items itself."""

type _CountOpen = Callable[[int, int], int]
"""`count_open(caller, enough)` returns how many of the session's items the caller has, including the deferred ones. It
may stop counting above `enough`.
"""


class DeferredTasks:
    """The tasks of one queue and session that this process has marked as done, and has not reported to the group."""

    __slots__ = ("_by_caller", "_most", "_updating", "count", "source")

    def __init__(self, source: ItemOrigin) -> None:
        self.source = source
        self.count = 0
        self._by_caller: dict[int, int] = {}
        self._most = 0
        self._updating = InternalLock()

    def add(self, target: Target, caller: int, n: int, count_open: _CountOpen) -> int:
        """Notes a `task_done(n)`, and returns how many tasks to report now.

        Raises:
            LimitExceeded: too many tasks are held back. Nothing has changed.

        """
        with self._updating:
            of_caller = self._by_caller.get(caller, 0) + n
            of_process = self.count + n
            is_callers_last = caller != PROCESS and count_open(caller, of_caller) == of_caller
            # The first test only saves the count in the usual case, in which nobody else has deferred a task.
            if (is_callers_last and of_caller == of_process) or count_open(PROCESS, of_process) <= of_process:
                self.count, self._by_caller = 0, {}
                return of_process
            if is_callers_last:
                self.count = of_process - of_caller
                self._by_caller.pop(caller, None)
                return of_caller
            if not self.count:
                self._most = count_open(PROCESS, DEFERRED_TASKS_MAX) + DEFERRED_TASKS_MAX
            if of_process > self._most:
                raise LimitExceeded(
                    f"{target} has redeliver=True, and for {DEFERRED_TASKS_MAX:,} items (DEFERRED_TASKS_MAX) the caller"
                    " of task_done() has always had another one, so it is not known which are done. Use"
                    " `with queue.task() as item:`, which marks exactly its own item as done"
                )
            self.count = of_process
            self._by_caller[caller] = of_caller
            return 0

    def take_if_all_are_done(self, count_open: _CountOpen) -> int:
        """Removes and returns the count, if the process has no other items. Call it after each report.

        Another thread may have deferred its task only because of the items that were about to be reported.
        """
        with self._updating:
            count = self.count
            if not count or count_open(PROCESS, count) > count:
                return 0
            self.count, self._by_caller = 0, {}
            return count

    def by_caller(self) -> list[tuple[int, int]]:
        """Each caller, with the number of its deferred tasks."""
        return list(self._by_caller.items())

    def forget(self, caller: int) -> None:
        """Drops the deferred tasks of a caller whose items go back to the queue."""
        with self._updating:
            self.count -= self._by_caller.pop(caller, 0)

    def put_back(self, caller: int, n: int) -> None:
        """Defers `n` tasks again, whose report has not been sent."""
        if n > 0:
            with self._updating:
                self.count += n
                self._by_caller[caller] = self._by_caller.get(caller, 0) + n


class _Deferred(Record):
    """The deferred tasks of one queue: by the class of the record that has their items, and by session."""

    __slots__ = ("tasks",)

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self.tasks: defaultdict[type[Record], dict[int, DeferredTasks]] = defaultdict(dict)

    def has(self, session: int) -> bool:  # noqa: ARG002 - the other record has the items
        return False

    def forget_all(self) -> None:
        self.tasks.clear()

    def leave_to_parent(self, forker: int) -> None:  # noqa: ARG002 - a child keeps no thread's tasks
        self.forget_all()


_by_record: Final[weakref.WeakKeyDictionary[Record, _Deferred]] = weakref.WeakKeyDictionary()
"""Keeps each `_Deferred` for as long as the record that has its items."""


def _by_session(record: Record, target: Target) -> dict[int, DeferredTasks]:
    deferred = _by_record.get(record) or _by_record.setdefault(record, record_of(_Deferred, target))
    return deferred.tasks[type(record)]


def _deferred_in(record: Record, target: Target, session: int) -> DeferredTasks:
    """The deferred tasks of those items of the record that were taken in the session."""
    by_session = _by_session(record, target)
    tasks = by_session.get(session) or by_session.setdefault(session, DeferredTasks(ItemOrigin(record, target)))
    if tasks.source:  # they were those of an earlier queue of this name
        tasks = by_session[session] = DeferredTasks(ItemOrigin(record, target))
    return tasks


def forget_items_of(record: Grants, target: Target, holder: int) -> Iterator[HeldGrant]:
    """Takes all items of a thread or task off the record, with its deferred tasks. Yields the latest get first."""
    for deferred in list(_by_session(record, target).values()):
        deferred.forget(holder)
    while (grant := record.latest_of(holder)) is not None:
        record.forget(grant)
        if not grant.deletion_marks:  # otherwise their queue was deleted
            yield grant


def report_if_certain[T](record: Grants, target: Target, holder: int, n: int, report: Callable[[Giving], T]) -> T:
    """Notes a `task_done(n)` of a thread or task, and calls `report` for the tasks that are certain, perhaps none."""
    by_session = _by_session(record, target)
    holds_are_valid = runtime.client(target.group).holds_are_valid
    for ended in list(by_session):  # the items of an ended session have gone back, the deferred ones too
        if is_own(ended) and not holds_are_valid(ended) and (lost := by_session.pop(ended, None)):
            for caller, count in lost.by_caller():
                record.forget_lost(caller, ended, count)
    while (first := record.next_to_release(holder)) and first.deletion_marks and not record.is_source_deleted(holder):
        record.forget(first)  # the caller has abandoned it for an item of the next queue of that name
    if first is None or first.deletion_marks or not holds_are_valid(first.session):
        return report(Giving(record, holder, n))

    def count_open(caller: int, enough: int) -> int:
        return record.count(first.session, None if caller == PROCESS else caller, enough)

    caller = holder if first.holder == holder else PROCESS
    deferred = _deferred_in(record, target, first.session)
    certain = deferred.add(target, caller, n, count_open)
    while True:
        giving = Giving(record, holder, certain)
        try:
            result = report(giving)
        except BaseException:
            if not giving.has_begun:
                deferred.put_back(caller, certain - n)
            raise
        n = 0
        if not (certain := deferred.take_if_all_are_done(count_open)):
            return result
