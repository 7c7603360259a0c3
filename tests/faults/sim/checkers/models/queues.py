# SPDX-License-Identifier: Apache-2.0
"""Models of the four queues: their items, and the delivered items that may still be redelivered."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Any, ClassVar

from dthreading.wire.kinds import containers as verbs
from dthreading.wire.kinds.queue_items import cut, joined, sizes_of
from dthreading.wire.kinds.queue_rules import retry_delay_us
from replicas.objects.queues import stores
from tests.faults.sim.checkers.models.base import RETRY_OPTIONS, WAITS, Caller, Raises, Waiting, all_arguments
from tests.faults.sim.checkers.models.jobs import Jobs
from tests.faults.sim.checkers.models.labels import Label, Labels
from tests.faults.sim.checkers.models.ownership import Owners
from tests.faults.sim.checkers.models.transactions import Steps, Transactional


@dataclass(eq=False, slots=True)
class Handed:
    """An item that was delivered to a getter."""

    session: int
    call_slot: int
    thread: int
    item: Any
    heard: bool = False
    block: int = 0
    """The `with task()` block that has it."""


@dataclass(eq=False, slots=True)
class Delayed:
    """An item that is not due yet. Its delay begins at the next reading of the clock."""

    item: Any
    delay_us: int
    due_us: int | None = None
    is_backoff: bool = False


@dataclass(eq=False, slots=True)
class Replacement:
    """The change of a retry option. Its time is the next reading of the clock."""

    by_session: int
    older_sessions: set[int]
    at_us: int | None = None


@dataclass(eq=False, slots=True)
class WaitingAtSeveral(Waiting):
    """A `get_first`, which is among the getters of all its queues."""

    queues: Sequence[SimpleQueue] = ()
    in_block: bool = False

    def leave(self) -> None:
        for queue in dict.fromkeys(self.queues):
            queue.getters.remove(self)
        self.line = None

    def has_ended(self) -> bool:
        return all(queue._has_ended_for(self.caller, in_block=self.in_block) for queue in self.queues)


class SimpleQueue(Transactional):
    """A FIFO queue. An item whose delivery is unconfirmed is requeued when its getter's session ends."""

    kind = "SimpleQueue"
    reads = ("qsize", "state")
    undoable = frozenset({"get", "get_many", "get_in_block", "get_first", "offer", "offer_later"})
    counts: ClassVar[bool] = False
    """Whether tasks are counted."""

    def made(self) -> None:
        self.maxsize, self.redelivers, self.max_deliveries = (*self.arguments, 0)[:3] if self.counts else (0, False, 0)
        self.max_deliveries = self.max_deliveries or 0
        self.delayed: list[Delayed] = []
        self.items: list[Any] = []
        self.tail: list[Any] = []
        """Items that are delivered only when there are no others."""
        self.returns: dict[int, int] = {}
        """How often each item was requeued, by the number of its put."""
        self.priorities: dict[int, Any] = {}
        """The priorities that another queue's failed items had, by the number of their put."""
        self.labels = Labels(self)
        self.former_labels: dict[int, Label] = {}
        """The labels that another queue's failed items had, by the number of their put."""
        self.handed: list[Handed] = []
        self.at_work: dict[int, int] = {}
        """For each session, the tasks that were delivered but are not done. Without redelivery, nothing else is kept.
        """
        self.puts = 0
        self.unfinished = 0
        self.over = False
        self.lost = False
        """Whether tasks were lost while nobody waited in `join`."""
        self.dropped = False
        self.former: dict[tuple[int, float | None], Replacement] = {}
        """The replaced values of retry options, each with its position."""
        self.failed_under: tuple[Any, ...] = ()
        """The arguments that another queue had when its latest failed item came here."""
        self.had_old_users = False
        self.getters = self.line()
        self.putters = self.line()
        self.joiners = self.line()
        self.jobs = Jobs(self)

        self.owners = Owners(self)

    def call(self, caller: Caller, arguments: tuple[Any, ...]) -> Any:
        self.owners.check(caller)
        return super().call(caller, arguments)

    def do_declare(self, caller: Caller, lineage: str, roles: int, if_owned: int) -> Any:
        return self.owners.declare(caller, lineage, roles, if_owned)

    def is_relied_on(self, position: int) -> bool:
        return super().is_relied_on(position) or (position == 1 and bool(self.handed or any(self.at_work.values())))

    def is_outdated(self, position: int, value: float | None, session: int) -> bool:
        replacement = self.former.get((position, value))
        if replacement is None or replacement.by_session == session:
            return False
        if session in replacement.older_sessions or replacement.at_us is None:
            return True
        began_us = self.reference.lifetimes.began_us.get(session)
        return began_us is not None and began_us < replacement.at_us

    def replaced(self, position: int, value: float | None, session: int) -> None:
        self.former[position, value] = Replacement(session, set(self.reference.sessions))
        if self.reference.machine_version >= 12:
            self.had_old_users |= self._is_given(position, value)
        else:
            self.had_old_users |= self.is_relied_on(position)

    def _is_given(self, position: int, value: float | None) -> bool:
        return any(gives.get(position, ...) == value for gives in self.programs.values())

    def _use_options(self, session: int, *, takes: bool) -> None:
        """Adopt the retry options of a session that takes or puts."""
        if not self.counts or self.reference.machine_version < 12:
            return
        arguments = all_arguments(self.arguments)
        for at in RETRY_OPTIONS:
            wanted = self.given_by(session, at, arguments[at])
            if wanted == arguments[at]:
                continue
            if self.is_outdated(at, wanted, session):
                self.reference.seen.append("retry option: an old process was ignored")
            elif not takes and self._is_given(at, arguments[at]):
                self.reference.seen.append("retry option: a put left the value of a running process")
            else:
                self.reference.seen.append(f"retry option: changed by a {'take' if takes else 'put'}")
                self.replaced(at, arguments[at], session)
                arguments[at] = wanted
        self.set_arguments(arguments)

    def size_of(self, limit: int) -> float:
        return limit if limit > 0 else math.inf

    def left(self, waiting: Waiting, line: list[Waiting]) -> None:
        if self.goes_by_programs and line is self.putters:
            self._let_in()

    def edited(self) -> None:
        self.redelivers, max_deliveries = all_arguments(self.arguments)[1:3]
        self.max_deliveries = max_deliveries or 0

    def _restore_options(self, former: tuple[Any, ...]) -> None:
        """Adopt the `former` options that no program has given, unless one has set or removed `max_deliveries`."""
        if not former or self.max_deliveries:
            return
        if self.is_relied_on(2) or any(position == 2 for position, _ in self.former):
            self.reference.seen.append("retry option: a removed limit stayed removed")
            return
        self.reference.seen.append("retry option: restored with the failed items")
        arguments = all_arguments(self.arguments)
        for position in (1, *RETRY_OPTIONS):
            if not arguments[position] and not self.is_relied_on(position):
                arguments[position] = all_arguments(former)[position]
        self.set_arguments(arguments)

    # --- the order of the kind

    def place(self, item: Any) -> None:
        """Store an item."""
        self.items.append(item)

    def next_item(self) -> Any:
        """Remove and return the next item."""
        return self.items.pop(0)

    def place_back(self, items: list[Any]) -> None:
        """Requeue items at their original position."""
        self.items[:0] = items

    def place_last(self, items: list[Any]) -> None:
        """Requeue items behind all others."""
        (self.items if self.kind in {"Queue", "SimpleQueue"} else self.tail).extend(items)

    def _size(self) -> int:
        return len(self.items) + len(self.tail)

    def _occupied(self) -> int:
        return self._size() + len(self.labels.held) + len(self.delayed)

    def _is_last_attempt(self, item: Any) -> bool:
        returns = self.returns.get(item[1], 0)
        return self.reference.machine_version >= 13 and 0 < self.max_deliveries - 1 <= returns

    def _upcoming(self, most: int) -> list[Any]:
        """Return what `_next_items` would, without removing it."""
        items, tail = self.items.copy(), self.tail.copy()
        upcoming = self._next_items(most)
        self.items[:], self.tail[:] = items, tail
        return upcoming

    def _next_batch(self, most: int, block: int) -> list[Any]:
        """Remove the items of one answer. If they may fail, a last attempt has no company."""
        if (block or self.redelivers) and most > 1:
            are_last = [*map(self._is_last_attempt, self._upcoming(most))]
            if len(are_last) > 1 and any(are_last):
                self.reference.seen.append("batches: a last attempt has split one")
                most = max(1, are_last.index(True))
        return self._next_items(most)

    def _next_items(self, most: int) -> list[Any]:
        if self.items:
            return [self.next_item() for _ in range(min(most, len(self.items)))]
        return [self.tail.pop(0) for _ in range(min(most, len(self.tail)))]

    # --- calls

    def do_put(
        self, caller: Caller, blocking: bool, item: bytes, priority: Any = None, thread: int = 0, delay_us: int = 0
    ) -> Any:
        self._use_options(caller.session, takes=False)
        if self.over:
            raise Raises("shutdown")
        if self._is_full(caller.session):
            if not blocking:
                raise Raises("full")
            return self.park(caller, self.putters, thread, (priority, item, delay_us))
        self._in(priority, item, delay_us)
        return None

    def do_offer(self, caller: Caller, item: bytes, priority: Any, thread: int, delay_us: int = 0) -> Any:
        return self.do_put(caller, True, item, priority, thread, delay_us) or self._receipt(priority)

    def _receipt(self, priority: Any) -> tuple[Any, int]:
        return (priority if self.kind == "PriorityQueue" else None, self.puts)

    def do_put_many(
        self,
        caller: Caller,
        blocking: bool,
        sizes: bytes,
        bodies: bytes,
        priorities: Any,
        thread: int,
        delay_us: int = 0,
        label: Label | None = None,
    ) -> Any:
        items = cut(bodies, sizes_of(sizes))
        left = [(*put, delay_us, label) for put in zip(priorities or [None] * len(items), items, strict=True)]
        self._use_options(caller.session, takes=False)
        if self.over:
            return (0, "shutdown")
        self._all_in(left, caller.session)
        if left and blocking:
            return self.park(caller, self.putters, thread, (len(items), left))
        return (len(items) - len(left), "full" if left else "")

    do_put_later, do_offer_later, do_put_many_later = do_put, do_offer, do_put_many

    def do_get(self, caller: Caller, blocking: bool, thread: int = 0) -> Any:
        return self.do_get_many(caller, blocking, thread, 1, 0)

    def do_get_many(self, caller: Caller, blocking: bool, thread: int, most: int, block: int) -> Any:
        if caller.operation != "get_in_block" or self._size() or not self._has_ended_for(caller):
            self._use_options(caller.session, takes=True)
        if self._needs_task(block):
            self.reference.seen.append("labels: a get was refused")
            raise Raises("value")
        in_block = [one.item for one in self.handed if block and (one.session, one.block) == (caller.session, block)]
        if not (blocking or in_block):
            self._end_backoff()
        if self._size():
            if in_block and not blocking and any(map(self._is_last_attempt, [in_block[0], *self._upcoming(1)])):
                raise Raises("empty")
            answer = self._hand(caller, thread, block, self._next_batch(most, block))
            self._after_get()
            return answer
        if self._has_ended_for(caller):
            raise Raises("shutdown")
        if not blocking:
            raise Raises("empty")
        return self.park(caller, self.getters, thread, (most, block))

    do_get_in_block = do_get_many

    def _after_get(self) -> None:
        self._serve()
        self._end_getters()
        self._let_in()

    def _backoffs(self) -> list[Delayed]:
        """Return the items that are in their backoff, in the order in which they are due."""
        backoffs = [one for one in self.delayed if one.is_backoff]
        return sorted(backoffs, key=lambda one: (one.due_us, one.item[1]) if one.due_us else (math.inf, 0))

    def _end_backoff(self) -> None:
        """Make an item that is in its backoff ready, for a getter that would raise Empty."""
        for one in self._backoffs():
            if not self._size():
                self.reference.seen.append("backoff: a getter has ended one")
                self.reference.touched.add(self.key)
                self.delayed.remove(one)
                self.place_back(self.labels.resume([one.item]))

    def do_get_first(
        self, caller: Caller, handles: bytes, blocking: bool, thread: int, block: int, in_block: bool
    ) -> Any:
        if self.reference.machine_version < 8:
            raise Raises("type")
        queues: list[Any] = []
        for index, handle in enumerate(verbs.unpack_step_numbers(handles)):
            try:
                queues.append(self.reference.meant(caller.session, handle))
            except Raises:
                return b"", b"", index
        for queue in queues:
            queue._use_options(caller.session, takes=True)
        waiting = WaitingAtSeveral(caller, self, self.getters, thread, (1, block), queues=queues, in_block=in_block)
        source = next((queue for queue in queues if queue._size()), None)
        if waiting.has_ended():
            raise Raises("shutdown")
        if source is None and not blocking and not any(queue._backoffs() for queue in queues):
            raise Raises("empty")
        for queue in dict.fromkeys(queues):
            queue.getters.append(waiting)
        self.reference.waits(waiting)
        if source is not None:
            source._serve()
            source._let_in()
        elif not blocking:
            self.timed_out(waiting)
        return WAITS

    def _has_ended_for(self, getter: Caller, *, in_block: bool = False) -> bool:
        """Return whether no item can reach that getter any more."""
        waits_for_blocks = self.reference.machine_version >= 5 and getter.operation != "get_in_block" and not in_block
        if any(handed.block and handed.session == getter.session for handed in self.handed):
            has_flags = self.reference.sessions[getter.session].handle_top >= 1 << 40
            waits_for_blocks &= has_flags or getter.session in self.reference.lifetimes.process  # else it is of 0.3.0
        may_return = waits_for_blocks and self._in_blocks() and not self.dropped
        return self.over and not self._occupied() and not may_return

    def _end_getters(self) -> None:
        for waiting in list(self.getters):
            if isinstance(waiting, WaitingAtSeveral):
                if not waiting.has_ended():
                    continue
                self.reference.seen.append("several queues: the last was drained during a wait")
            elif not self._has_ended_for(waiting.caller):
                continue
            waiting.leave()
            self.refused(waiting, "shutdown")

    def do_clear(self, caller: Caller) -> int:
        count = self._discard()
        self._let_in()
        self._fewer(count)
        self._end_getters()
        return count

    def _discard(self) -> int:
        count = self._occupied()
        self.delayed.clear()
        self.items.clear()
        self.tail.clear()
        self.labels.clear()
        self.jobs.wake()
        return count

    def do_retry_failed(self, caller: Caller, most: int) -> int:
        """Only for as many items as the replicas move at once."""
        if self.over:
            raise Raises("shutdown")
        self._use_options(caller.session, takes=False)
        namespace, name = self.key
        failed = self.reference.objects.get(key := (namespace, f"{name}.failed"))
        if not isinstance(failed, Queue):
            return 0
        self.reference.touched.add(key)
        if self.reference.machine_version >= 6:
            self._restore_options(failed.failed_under)
        count = len(failed.items) if most < 0 else min(most, len(failed.items))
        for item in failed._next_items(count):
            _, number, body = item
            failed.labels.ended([item])
            # A program may have put it there itself.
            self._store(failed.priorities.get(number), body, label=failed.former_labels.get(number))
        self._serve()
        failed._fewer(count)
        return count

    def do_fail_block(self, caller: Caller, block: int, taken_in: int, reason: str) -> None:
        if self.redelivers and self.reference.machine_version >= 13:
            taker = self._taker(caller, taken_in)
            for handed in self.handed:
                if (handed.session, handed.thread, handed.block) == (taker, block, 0):
                    self.reference.seen.append("rounds: an interrupted taker's item went back")
                    handed.block = block
        self.do_end_block(caller, block, taken_in, False, reason=reason)

    def do_put_back(self, caller: Caller, thread: int, items: tuple[bytes, ...], priorities: tuple[Any, ...]) -> None:
        if self.redelivers:
            own = [one for one in self.handed if (one.session, one.thread, one.block) == (caller.session, thread, 0)]
            latest = own[-len(items) :]
            self.handed = [handed for handed in self.handed if handed not in latest]
            back = [handed.item for handed in latest]
        else:
            back = []
            for priority, item in zip(priorities, items, strict=True):
                self._done(caller.session, thread)
                self.puts += 1
                back.append((priority, self.puts, item))
        self._perhaps_nothing(caller.session)
        self._back(back)
        self._settle()

    def do_task_done(self, caller: Caller, thread: int = 0, taken_in: int = 0) -> None:
        self.do_tasks_done(caller, thread, taken_in, 1)

    def do_tasks_done(self, caller: Caller, thread: int, taken_in: int, n: int) -> None:
        taker = self._taker(caller, taken_in)
        if self.unfinished - self._in_blocks() < n:
            raise Raises("value")
        for _ in range(n):
            self._done(taker, thread)
        self._settle()
        self._fewer(n)

    def do_end_block(
        self,
        caller: Caller,
        block: int,
        taken_in: int,
        is_done: bool,
        *,
        postponed_us: int = 0,
        is_final: bool = False,
        reason: str = "its block did not end normally",
        outcome: bytes | str = b"",
    ) -> None:
        taker = self._taker(caller, taken_in)
        self.reference.sessions[taker].stopped.discard(block)
        own = [handed for handed in self.handed if (handed.session, handed.block) == (taker, block)]
        self.handed = [handed for handed in self.handed if handed not in own]
        items = [handed.item for handed in own]
        if is_done:
            self.jobs.keep(items, outcome)
            self.labels.ended(items)
            self._fewer(len(own))
        elif postponed_us:
            self._back(items, postponed_us=postponed_us)
        else:
            self._count_returns(own, reason)
            self._back(items, own, is_final=is_final)
        self._perhaps_nothing(taker)
        self._settle()
        self._end_getters()

    def do_postpone_block(self, caller: Caller, block: int, taken_in: int, delay_us: int) -> None:
        self.reference.seen.append("labels: a block was postponed")
        self.do_end_block(caller, block, taken_in, False, postponed_us=delay_us)

    def do_reject_block(self, caller: Caller, block: int, taken_in: int, reason: str) -> None:
        self.reference.seen.append("labels: a block has failed for good")
        self.do_end_block(caller, block, taken_in, False, is_final=True, reason=reason)

    def do_attempt(self, caller: Caller, block: int) -> int:
        own = [handed for handed in self.handed if (handed.session, handed.block) == (caller.session, block)]
        return max((1 + self.returns.get(handed.item[1], 0) for handed in own), default=0)

    def _taker(self, caller: Caller, taken_in: int) -> int:
        taker = taken_in or caller.session
        if taker != caller.session and self._has_nothing(taker):
            raise Raises("lock_lost")
        return taker

    def _in_blocks(self) -> int:
        return sum(handed.block != 0 for handed in self.handed)

    def do_join(self, caller: Caller, thread: int = 0) -> Any:
        if self.lost:
            self.lost = False
            raise Raises("tasks_lost")
        return self.park(caller, self.joiners, thread) if self.unfinished else True

    def do_shutdown(self, caller: Caller, immediate: bool) -> None:
        self.over = True
        if immediate:
            self.dropped = True
            self._fewer(self._discard())
        self._end_getters()
        while (waiting := self.first(self.putters)) is not None:
            self._turn_away(waiting, "shutdown")

    def do_set_maxsize(self, caller: Caller, n: int) -> None:
        self.maxsize, self.goes_by_programs = n, False
        self._let_in()

    def limit_changed(self, limit: int) -> None:
        self.maxsize = limit
        self._let_in()

    # --- jobs

    def _do_for_job(self, caller: Caller, *arguments: Any) -> Any:
        return getattr(self.jobs, f"do_{caller.operation}")(caller, *arguments)

    do_job_status = do_job_result = do_block_job = do_fail_item = do_finish_block = do_retry_item = _do_for_job

    # --- ids and lanes

    def do_put_labelled(self, caller: Caller, *arguments: Any) -> Any:
        blocking, item, priority, thread, delay_us, (item_id, lane, limit, replaces) = arguments
        if self.over:
            raise Raises("shutdown")
        if not replaces and (self.labels.state(item_id) or item_id in self.jobs.done):
            self.reference.seen.append("labels: a duplicate was refused")
            return False
        if self._is_full(caller.session) and not self.labels.pending(item_id):
            if not blocking:
                raise Raises("full")
            self.reference.seen.append("labels: a put has waited for room")
            return self.park(caller, self.putters, thread, arguments)
        self._use_options(caller.session, takes=False)
        self._replace(priority, item, delay_us, Label(item_id, lane, limit))
        self._settle()
        return True

    def do_put_many_labelled(
        self, caller: Caller, blocking: bool, sizes: bytes, bodies: bytes, thread: int, delay_us: int, label: Any
    ) -> Any:
        self.reference.seen.append("labels: a batch was put into a lane")
        return self.do_put_many(caller, blocking, sizes, bodies, None, thread, delay_us, Label(*label[:3]))

    def _replace(self, priority: Any, item: bytes, delay_us: int, label: Label) -> None:
        """Store an item in place of any waiting, delayed or failed one with its id."""
        self._remove_failed(label.id)
        if delay_us or not self.labels.replace_in_place(label, priority, item):
            self.jobs.replacing = label.id
            self.unfinished -= self.labels.remove(label.id)
            self.jobs.replacing = b""
            self._store(priority, item, delay_us, label)

    def do_cancel_item(self, caller: Caller, item_id: bytes) -> bool:
        if not self.labels.remove(item_id):
            return self._remove_failed(item_id)
        self.reference.seen.append("labels: an item was cancelled")
        self._settle()
        self._fewer(1)
        return True

    def do_item_state(self, caller: Caller | None, item_id: bytes) -> str | None:
        done = "done" if item_id in self.jobs.done else None
        return self.labels.state(item_id) or done or ("failed" if self._failed_with(item_id) else None)

    def _failed_with(self, item_id: bytes) -> Queue | None:
        """Return the queue of failed items, if it has one with that id."""
        namespace, name = self.key
        failed = self.reference.objects.get((namespace, f"{name}.failed"))
        return failed if isinstance(failed, Queue) and failed.labels.pending(item_id) else None

    def _remove_failed(self, item_id: bytes) -> bool:
        failed = self._failed_with(item_id)
        if failed is not None:
            self.reference.seen.append("labels: a failed item was removed by its id")
            self.reference.touched.add(failed.key)
            failed.labels.remove(item_id)
            failed._fewer(1)
        return failed is not None

    def _needs_task(self, block: int) -> bool:
        return not block and not self.redelivers and self.labels.has_lanes()

    def _settle(self) -> None:
        """Let waiters go on, since an item may have got its turn."""
        if self.labels.is_used:
            self._serve()
            self._let_in()
            self._end_getters()

    # --- transactions

    def check(self, session: int, steps: Steps) -> None:
        blocks = [handed.block for handed in self.handed if handed.session == session]
        for position, step in enumerate(steps):
            match step:
                case verbs.PUT, *_ if self.over:
                    raise Raises("shutdown")
                case verbs.PUT, _, _, _, (item_id, _, _, False) if self._is_taken(item_id, session, steps[:position]):
                    self.saw("an id was taken")
                    raise Raises("conflict")
                case verbs.FINISH, block, *_ if block not in blocks:
                    self.saw("its block was lost")
                    raise Raises("lock_lost")

    def _is_taken(self, item_id: bytes, session: int, earlier: Steps) -> bool:
        """Return whether an id is in use after those steps of a transaction."""
        if item_id and (self.labels.pending(item_id) or item_id in self.jobs.done or item_id in map(_id_of, earlier)):
            return True
        blocks = [step[1] for step in earlier if step[0] == verbs.FINISH]
        finished = [one.item[1] for one in self.handed if one.session == session and one.block in blocks]
        return self.labels.running(item_id) not in {None, *finished}

    def line_for(self, session: int, steps: Steps) -> list[Waiting] | None:
        puts = any(step[0] == verbs.PUT and not self.labels.pending(_id_of(step)) for step in steps)
        return self.putters if puts and self._is_full(session) else None

    def commit(self, caller: Caller, steps: Steps) -> None:
        puts = [operands for verb, *operands in steps if verb == verbs.PUT]
        if puts:
            self._use_options(caller.session, takes=False)
        for is_labelled, run in groupby(puts, key=lambda put: len(put) > 3):
            if is_labelled:
                for item, priority, delay_us, label in run:
                    self._replace(priority, item, delay_us, Label(*label[:3]))
            else:
                self._store_batches(list(run))
        self._serve()
        for _, block, *outcome in [step for step in steps if step[0] == verbs.FINISH]:
            self.do_end_block(caller, block, 0, True, outcome=outcome[0] if outcome else b"")
        self._settle()

    def _store_batches(self, puts: list[list[Any]]) -> None:
        delays = [delay_us for *_, delay_us in puts]
        for item, priority, delay_us in sorted(puts, key=lambda put: delays.index(put[-1])):  # a batch for each delay
            self._store(priority, item, delay_us)

    # --- in and out

    def _is_full(self, session: int) -> bool:
        return 0 < self.limit_of(session, self.maxsize) <= self._occupied()

    def _in(self, priority: Any, item: bytes, delay_us: int = 0) -> None:
        self._store(priority, item, delay_us)
        self._serve()

    def _store(self, priority: Any, item: bytes, delay_us: int = 0, label: Label | None = None) -> None:
        self.puts += 1
        if self.counts:
            self.unfinished += 1
        stored = (priority, self.puts, item)
        if label:
            self.labels.add(stored, label)
        if delay_us:
            self.delayed.append(Delayed(stored, delay_us))
        elif label:
            self.labels.arrive(stored)
        else:
            self.place(stored)

    def time_passed(self) -> None:
        now_us = self.reference.now_us
        self.jobs.time_passed()
        for replacement in self.former.values():
            if replacement.at_us is None:
                replacement.at_us = now_us
        if self._keeps_priorities() and self.tail:
            self.reference.seen.append("priorities: an item has left the tail")
            self.reference.touched.add(self.key)
            self.place_back(self.tail)
            self.tail = []
        for one in self.delayed:
            one.due_us = one.due_us or now_us + one.delay_us
        due = [one for one in self.delayed if one.due_us <= now_us]
        due.sort(key=lambda one: (one.is_backoff, one.due_us, one.item[1]))
        if not due:
            return
        self.reference.touched.add(self.key)
        self.delayed = [one for one in self.delayed if one not in due]
        retries = []
        for one in due:
            if not self.labels.take_due(one.item):
                (retries.append if one.item[1] in self.returns else self.place)(one.item)
        self._make_ready(retries)
        self._end_getters()
        self._let_in()

    def _all_in(self, left: list[tuple[Any, bytes, int, Label | None]], session: int) -> None:
        """Store as many items as fit, serving getters to make room for more."""
        while left and not self._is_full(session):
            while left and not self._is_full(session):
                self._store(*left.pop(0))
            self._serve()

    def _serve(self) -> None:
        """Divide the available items equally among the waiting getters."""
        while self._size() and self.getters:
            share = math.ceil(self._size() / len(self.getters))
            most, block = self.getters[0].data
            if self._needs_task(block):
                self.reference.seen.append("labels: a lane has ended the wait of a get")
                self.refused(self.first(self.getters), "value")  # type: ignore[arg-type]
            else:
                self._give(self._next_batch(min(most, share), block))

    def _give(self, items: list[Any], waiting: Waiting | None = None) -> None:
        waiting = waiting or self.getters[0]
        waiting.leave()
        _, block = waiting.data
        answer = self._hand(waiting.caller, waiting.thread, block, items)
        if isinstance(waiting, WaitingAtSeveral):
            waiting.owner = self
            answer = (*answer, waiting.queues.index(self))
        self.told(waiting, answer)

    def _let_in(self) -> None:
        while self.putters and not self._is_full(self.putters[0].caller.session):
            waiting = self.putters[0]
            if waiting.caller.operation == verbs.TRANSACT:
                self.saw("it has waited for room")
            if waiting.caller.operation in {verbs.TRANSACT, "put_labelled"}:
                waiting.leave()
                self.replay([waiting])
                continue
            if not waiting.caller.operation.startswith("put_many"):
                waiting.leave()
                self._in(*waiting.data)
                self.told(waiting, self._receipt(waiting.data[0]) if "offer" in waiting.caller.operation else None)
                continue
            count, left = waiting.data
            self._all_in(left, waiting.caller.session)
            if not left:
                waiting.leave()
                self.told(waiting, (count, ""))
            elif self.reference.machine_version >= 5:
                self.putters.append(self.putters.pop(0))

    def _turn_away(self, waiting: Waiting, code: str) -> None:
        if waiting.caller.operation.startswith("put_many"):
            count, left = waiting.data
            self.told(waiting, (count - len(left), code))
        elif waiting.caller.operation == verbs.TRANSACT and code == "full":
            self.saw("it has timed out")
            self.told(waiting, False)
        else:
            self.refused(waiting, code)

    def _hand(self, caller: Caller, thread: int, block: int, items: list[Any]) -> Any:
        """Deliver items to a caller, and return its answer."""
        for item in items:
            self.handed.append(Handed(caller.session, caller.call_slot, thread, item, block=block))
            if not (self.redelivers or block):
                self.returns.pop(item[1], None)
                self.jobs.errors.pop(item[1], None)
            self.labels.delivered(item, is_kept=bool(self.redelivers or block))
        self.jobs.wake()
        self.reference.has(caller.session, self)
        self.owners.was_taken_from = True
        bodies = [body for _, _, body in items]
        return joined(bodies) if caller.operation != "get" else bodies[0]

    def _fewer(self, n: int) -> None:
        self.unfinished = max(0, self.unfinished - n)
        if not self.unfinished:
            while (waiting := self.first(self.joiners)) is not None:
                self.told(waiting, True)

    def _without_replaced(self, items: list[Any]) -> list[Any]:
        others = []
        for item in items:
            if self.labels.is_replaced(item):
                self.reference.seen.append("labels: a replaced item has not come back")
                self.labels.drop_replaced(item)
                self._fewer(1)
            else:
                self.labels.restore(item)
                others.append(item)
        return others

    def _back(
        self, items: list[Any], counted: Sequence[Handed] = (), *, postponed_us: int = 0, is_final: bool = False
    ) -> None:
        if self.dropped:
            self.labels.ended(items)
            self._fewer(len(items))
            return
        items = self._without_replaced(items)
        ready, failed = [], []
        first_s, longest_s = all_arguments(self.arguments)[3:5] if self.counts else (0, None)
        for item in items:
            returns = self.returns.get(item[1], 0)
            if postponed_us:
                self.delayed.append(Delayed(item, postponed_us))
            elif is_final or 0 < self.max_deliveries <= returns:
                failed.append(item)
            elif not any(handed.item is item for handed in counted):
                ready.append(item)
            elif first_s:
                self.delayed.append(Delayed(item, retry_delay_us(item[1], returns, first_s, longest_s)))
            elif first_s is None and not self.max_deliveries and returns >= 3 and self.reference.machine_version >= 13:
                self.reference.seen.append("backoff: an item keeps failing")
                self.delayed.append(Delayed(item, retry_delay_us(item[1], returns - 2, 1, longest_s), is_backoff=True))
            else:
                ready.append(item)
        if failed:
            self._fail(failed)
        self.labels.rest(items)
        self._make_ready(ready)

    def _make_ready(self, items: list[Any]) -> None:
        """Requeue items that have come back. A `max_deliveries` that was lowered during their delay fails none."""
        items = self.labels.resume(items)
        head = [item for item in items if self.returns.get(item[1], 0) < 3]
        if head != items and (self._keeps_priorities() or self.reference.machine_version >= 13):
            self.reference.seen.append("priorities: an item has kept its priority")
            head = list(items)
        tail = [item for item in items if item not in head]
        while head and self.getters and self.getters[0].caller.operation == "get":
            self._give([head.pop(0)])
        self.place_back(head)
        self.place_last(tail)
        self._serve()
        self._end_getters()

    def _keeps_priorities(self) -> bool:
        return self.kind == "PriorityQueue" and self.reference.machine_version >= (
            9 if any(self.arguments[3:4]) else 13
        )

    def _count_returns(self, back: list[Handed], reason: str) -> None:
        if self.reference.machine_version >= 4:
            for handed in back:
                self.returns[handed.item[1]] = self.returns.get(handed.item[1], 0) + 1
                if self.reference.machine_version >= 13 and handed.item[1] not in self.former_labels:
                    self.jobs.errors[handed.item[1]] = self.returns[handed.item[1]], reason

    def _fail(self, items: list[Any], reason: str = "") -> None:
        namespace, name = self.key
        key, reference = (namespace, f"{name}.failed"), self.reference
        if key not in reference.objects:
            reference.made += 1
            reference.objects[key] = Queue(reference, key, (0, False), self.lifetime)
        reference.touched.add(key)
        failed = reference.objects[key]
        if reference.machine_version >= 5:
            failed.failed_under = self.arguments
        for priority, number, body in items:
            failed.priorities[failed.puts + 1] = priority
            if label := self.labels.of.get(number):
                failed.former_labels[failed.puts + 1] = label
                _, error = self.jobs.errors.get(number, (0, None))
                failed.jobs.errors[failed.puts + 1] = self.returns.get(number, 0), reason or error or ""
            failed._store(None, body, label=label and Label(label.id))
            failed._serve()
        self.labels.ended(items)
        self._fewer(len(items))

    # --- what was handed out

    def _arrived(self, handed: Handed) -> None:
        if self.redelivers or handed.block:
            handed.heard = True
            return
        self.handed.remove(handed)
        if self.counts:
            self.at_work[handed.session] = self.at_work.get(handed.session, 0) + 1

    def _done(self, session: int, thread: int) -> None:
        mine = [handed for handed in self.handed if handed.session == session and not handed.block]
        of_thread = [handed for handed in mine if handed.thread == thread]
        if self.redelivers:
            for handed in (of_thread or mine)[:1]:
                self.handed.remove(handed)
                self.jobs.keep([handed.item])
                self.labels.ended([handed.item])
        else:
            for handed in of_thread:
                self._arrived(handed)  # finishing an item confirms its delivery
            if self.at_work.get(session):
                self.at_work[session] -= 1
            elif mine:
                self.handed.remove(mine[0])
        self._perhaps_nothing(session)

    def _has_nothing(self, session: int) -> bool:
        return not self.at_work.get(session) and not any(handed.session == session for handed in self.handed)

    def _perhaps_nothing(self, session: int) -> None:
        if not self.at_work.get(session):
            self.at_work.pop(session, None)
            if self._has_nothing(session) and session not in self.owners.watched:
                self.reference.has_not(session, self)

    def _unheard(self, caller: Caller) -> list[Handed]:
        return [
            h for h in self.handed if (h.session, h.call_slot) == (caller.session, caller.call_slot) and not h.heard
        ]

    def heard(self, caller: Caller) -> None:
        for handed in self._unheard(caller):
            self._arrived(handed)
        self._perhaps_nothing(caller.session)

    def _is_found(self, item: Any) -> bool:
        """Whether the undo of a put finds its item. The search passes only so many older items that were requeued."""
        behind = self.items[self.items.index(item) + 1 :]
        older = sum(other[1] < item[1] for other in behind)
        return self.kind == "PriorityQueue" or older <= stores.OLDER_MAX

    def taken_back(self, caller: Caller, value: Any) -> None:
        if "offer" in caller.operation:
            for one in [one for one in self.delayed if one.item[1] == value[1]]:
                self.delayed.remove(one)
                self.place(one.item)
            for item in [item for item in self.items if item[1] == value[1] and self._is_found(item)]:
                self.items.remove(item)
                self._let_in()
                self._fewer(1)
                self._end_getters()
            return
        back = self._unheard(caller)
        for handed in back:
            self.handed.remove(handed)
        self._perhaps_nothing(caller.session)
        self._back([handed.item for handed in back])
        self._settle()

    def ended(self, session: int) -> None:
        # Other sessions may have finished its tasks, so no more can be requeued or lost than are outstanding.
        in_hands = max(0, self.unfinished - self._occupied() - self._in_blocks())
        own = [handed for handed in self.handed if handed.session == session]
        self.handed = [handed for handed in self.handed if handed.session != session]
        plain = [handed for handed in own if not handed.block]
        done = plain[: max(0, len(plain) - in_hands)] if self.redelivers else []
        self._count_returns([handed for handed in own if handed.heard], "the worker's session ended")
        self.labels.ended([handed.item for handed in done])
        self._back([handed.item for handed in own if handed not in done], [handed for handed in own if handed.heard])
        self._settle()
        lost = min(self.at_work.pop(session, 0), max(0, in_hands - len(plain)))
        if lost:
            self.lost |= not self.joiners and self.reference.machine_version >= 5
            while (waiting := self.first(self.joiners)) is not None:
                self.refused(waiting, "tasks_lost")
            self._fewer(lost)
        self.owners.ended(session)

    def timed_out(self, waiting: Waiting) -> None:
        line = waiting.line
        assert line is not None
        if line is self.getters:
            for queue in dict.fromkeys(waiting.queues) if isinstance(waiting, WaitingAtSeveral) else [self]:
                if waiting in queue.getters and queue._backoffs() and not queue._needs_task(waiting.data[1]):
                    queue._end_backoff()
                    if queue._size():
                        queue._give(queue._next_items(1), waiting)
                        queue._after_get()
                        return
        waiting.leave()
        if line is self.joiners or line is self.jobs.waiters:
            self.told(waiting, False)
        else:
            self._turn_away(waiting, "empty" if line is self.getters else "full")
        self.left(waiting, line)

    def initial(self) -> bool:
        nobody = not self._occupied() and not self.handed and not self.at_work and not self.jobs.done
        as_made = not self.counts or self.maxsize == self.arguments[0]
        return nobody and as_made and not self.unfinished and not self.over and not self.had_old_users

    def view(self) -> tuple[Any, ...]:
        return self._view_with(self.maxsize)

    def view_of(self, session: int) -> tuple[Any, ...]:
        return self._view_with(self.limit_of(session, self.maxsize))

    def _view_with(self, maxsize: int) -> tuple[Any, ...]:
        self.labels.check()
        state = (self._occupied(), maxsize, self.unfinished, self.over)
        size = self._size() + len(self.labels.held) + len(self._backoffs())
        return (
            size,
            state,
            self._looked_up(self.do_item_state, self.do_attempt, self.jobs.do_job_status, self.jobs.do_block_job),
        )

    def shown_to(self, shown: Any, session: int) -> tuple[Any, ...]:
        looked_up = (
            self._looked_up(shown.item_state, shown.attempt, shown.job_status, shown.block_job) if self.counts else {}
        )
        return (*super().shown_to(shown, session), looked_up)

    def _looked_up(self, *reads: Callable[..., Any]) -> dict[tuple[Any, ...], Any]:
        """Return what these reads answer for each id that the queue has had, and for each open block."""
        item_state, attempt, job_status, block_job = reads
        answers: dict[tuple[Any, ...], Any] = {
            ("item_state", one): item_state(None, one) for one in self.labels.known_ids
        }
        if self.jobs.is_checked:
            answers |= {("job_status", one): job_status(None, one) for one in self.labels.known_ids}
        for handed in self.handed:
            if handed.block and self.reference.machine_version >= 12:
                caller = Caller(handed.session, 0, 0, "attempt")
                answers["attempt", handed.session, handed.block] = attempt(caller, handed.block)
                if self.jobs.is_checked:
                    answers["block_job", handed.session, handed.block] = block_job(caller, handed.block)
        return answers


def _id_of(step: tuple[Any, ...]) -> bytes:
    """Return the id that a step of a transaction puts; b"" if it puts none."""
    return step[4][0] if len(step) > 4 else b""


class Queue(SimpleQueue):
    """A queue with a maximum size and a count of unfinished tasks."""

    kind = "Queue"
    counts = has_limit = True


class LifoQueue(Queue):
    """Last in, first out."""

    kind = "LifoQueue"

    def next_item(self) -> Any:
        return self.items.pop()

    def place_back(self, items: list[Any]) -> None:
        self.items += reversed(items)


class PriorityQueue(Queue):
    """The smallest item first, with ties in order of arrival."""

    kind = "PriorityQueue"

    def next_item(self) -> Any:
        smallest = min(self.items, key=lambda item: item[:2])
        self.items.remove(smallest)
        return smallest

    def place_back(self, items: list[Any]) -> None:
        super().place_back(items)
        if items and self.reference.machine_version < 4:
            self.reference.seen.append("priorities: an item has returned in an old group")
