# SPDX-License-Identifier: Apache-2.0
"""The models of Queue, LifoQueue, PriorityQueue and SimpleQueue.

put(item, block, timeout), get(block, timeout), task_done(n), join(), qsize(), empty(), full(), unfinished_tasks(),
is_shutdown(), maxsize(), set_maxsize(n), shutdown(immediate). Items are compared by `==`.

put_many(items, block, timeout) is a series of puts, and answers (how many were put, the name of its error or None).
get_many(max_items, block, timeout) answers a list. A `with tasks()` block is tasks(max_items, block, timeout, number)
and end_tasks(number, is_done), where the number identifies it in its process.

A block that raises Postpone or Fail ends with postpone_tasks(number, delay) or reject_tasks(number) instead. The other
calls are cancel(id), state(id) and attempt().

The arguments of put and put_many may go on with a delay, and then with (id, replace, lane, lane_limit).

A delayed item, or a retry, counts for `maxsize` and as a task,
and any get may receive it. Clocks of different processes are not compared, so a get is rejected as too early only if
its own process has started the delay.

States hold frozen items, which need not equal the originals. So a get that has returned is compared with its frozen
result, and then answers `call.value`, which always matches.

`queue_state` has the states, `queue_order` the order in which items leave, `queue_returns` the rules for items that
come back, and `queue_labels` those of ids and lanes.
"""

from collections.abc import Iterable, Iterator
from datetime import timedelta
from typing import ClassVar, Final, NamedTuple

from dthreading.testing.history.models.model import Answers, Calls, Estimates, Model, Part, may_fail, ranked
from dthreading.testing.history.models.ordering import order_of_items
from dthreading.testing.history.models.priority_order import priority
from dthreading.testing.history.models.queue_labels import LabelRules, PutLabel, label_of_put, name_of
from dthreading.testing.history.models.queue_order import ByPriority, Fifo, Lifo, Order
from dthreading.testing.history.models.queue_returns import Gets, ReturnRules
from dthreading.testing.history.models.queue_state import (
    BlockId,
    Delayed,
    Labelled,
    QueueState,
    TakenItem,
    with_return_count,
    without,
)
from dthreading.testing.history.recorded import Call, Error, Outcome, freeze

__all__ = ["LifoQueue", "PriorityQueue", "Queue", "SimpleQueue", "delay_of"]

_DELAY_POSITION: Final = 3
"""The position of the delay among the arguments of put and put_many."""


class _PutOfBatch(NamedTuple):
    """The part of a `put_many` that puts one of its items."""

    item_index: int


class SimpleQueue(Model):
    """`queue.SimpleQueue`, and the base class that implements puts and gets for all queues."""

    counts_tasks: ClassVar[bool] = False
    order: ClassVar[Order] = Fifo()

    # Set by `prepare`.
    _gets: Gets
    _has_labels: bool

    def __init__(
        self,
        maxsize: int = 0,
        redeliver: bool = False,
        max_deliveries: int = 0,
        retry_delay: float | None = None,
        retry_delay_max: float | None = None,
    ) -> None:
        super().__init__()
        self.maxsize = maxsize
        shortest_delay = retry_delay
        if retry_delay is not None and retry_delay_max is not None:
            shortest_delay = min(retry_delay, retry_delay_max)
        self._returns = ReturnRules(self.order, bool(redeliver), max_deliveries or 0, shortest_delay)
        self._labels = LabelRules(self.order, bool(redeliver))

    def initial(self) -> QueueState:
        return QueueState(
            items=(),
            maxsize=self.maxsize,
            unfinished=0,
            is_shutdown=False,
            discards=False,
            taken=(),
            joiners=frozenset(),
            failed_joins=frozenset(),
        )

    def prepare(self, calls: Calls) -> None:
        super().prepare(calls)
        self._gets = Gets(calls)
        self._has_labels = any(map(label_of_put, calls))

    def parts(self, call: Call) -> tuple[Part, ...]:
        """Splits a `put_many` into one part for each item that it has tried to put."""
        if call.operation != "put_many":
            return super().parts(call)
        if call.is_settled:
            put_count, error = call.value
            attempts = put_count if error is None else put_count + 1
        else:
            items, *_ = call.arguments
            attempts = len(items)
        if not attempts:
            return ("put_nothing",)
        return tuple(map(_PutOfBatch, range(attempts)))

    def answers(self, state: QueueState, call: Call, part: Part) -> Answers:
        if isinstance(part, _PutOfBatch):
            return self._put_next(state, call, part.item_index)
        return super().answers(state, call, part)

    # --- puts and gets

    def do_put(self, state: QueueState, call: Call) -> Answers:
        item = call.argument(0, default=None)
        return self._put(state, call, item)

    def _put(self, state: QueueState, call: Call, item: object) -> Answers:
        if state.is_shutdown:
            yield Error("ShutDown"), state
        elif label := label_of_put(call):
            yield from self._put_labelled(state, call, item, label)
        elif not state.is_full:
            entry = self.order.make_entry(state, item)
            if self.counts_tasks:
                state = state._replace(unfinished=state.unfinished + 1)
            if delay := delay_of(call):
                yield None, state._replace(delayed=(*state.delayed, Delayed.since(call, delay, entry)))
            else:
                yield None, self.order.push(state, entry)
        elif may_fail(call, position=1):
            yield Error("Full"), state

    def _put_labelled(self, state: QueueState, call: Call, item: object, label: PutLabel) -> Answers:
        """Neither a duplicate nor the replacement of a waiting or delayed item needs room."""
        is_pending = self._labels.find(state, label.id) is not None
        if not label.replaces and (is_pending or self._labels.is_running(state, label.id)):
            yield False, state
        elif is_pending or not state.is_full:
            yield True, self._labels.put(state, item, label, call, delay_of(call))
        elif may_fail(call, position=1):
            yield Error("Full"), state

    def _put_next(self, state: QueueState, call: Call, index: int) -> Answers:
        """Puts the item at `index` of a `put_many`. The put must succeed, unless the call reported failure there."""
        expected = None
        if call.is_settled:
            count, error = call.value
            if index >= count:
                expected = Error(str(error))
        items, *_ = call.arguments
        for answer, following in self._put(state, call, items[index]):
            if (answer if type(answer) is Error else None) == expected:
                yield call.value, following

    def do_put_nothing(self, state: QueueState, call: Call) -> Answers:
        """The only part of a `put_many` without items."""
        yield call.value, state

    def do_get(self, state: QueueState, call: Call) -> Answers:
        if self._may_be_empty(state):
            yield from self._errors_when_empty(state, may_give_up=may_fail(call))
        has_returned = call.number in self._gets.items
        for item, following in self._possible_takes(state, call):
            if not has_returned:
                yield item, following
            elif self._gets.items[call.number] == item:
                yield call.value, following

    def do_get_many(self, state: QueueState, call: Call) -> Answers:
        """Takes between one and `max_items` items. A last attempt comes alone."""
        if self._may_be_empty(state):
            yield from self._errors_when_empty(state, may_give_up=may_fail(call, position=1))
        received = self._gets.batches.get(call.number)  # None unless the call has returned
        for items, following in self._possible_batches(state, call, received):
            if received is None:
                yield items, following
            elif received == items:
                yield call.value, following

    def _possible_batches(
        self, state: QueueState, call: Call, received: list[object] | None
    ) -> Iterator[tuple[list[object], QueueState]]:
        """Each batch that the call may get, and the state without it. If `received` is known, only its prefixes."""
        max_items, *_ = call.arguments
        stack: list[tuple[list[object], QueueState]] = [([], state)]  # the items taken so far, and the state then
        while stack:
            items, current = stack.pop()
            if items:
                yield items, current
            if len(items) >= max_items:
                continue
            for item, following in self._possible_takes(current, call):
                longer = [*items, item]
                if items and self._returns.max_deliveries > 1 and self._has_last_attempt(following, call):
                    continue
                if received is None or received[: len(longer)] == longer:
                    stack.append((longer, following))

    def _has_last_attempt(self, state: QueueState, call: Call) -> bool:
        """Whether the call has taken an item for a block that has failed before, and has no further delivery left."""
        entries = [taken.entry for taken in state.taken if taken.number == call.number and taken.block]
        returns = max((with_return_count(self.order.item_of(entry)).least for entry in entries), default=0)
        return returns >= self._returns.max_deliveries - 1

    def _may_be_empty(self, state: QueueState) -> bool:
        if any(delayed.is_backoff and not self.order.label_of(delayed.entry).lane for delayed in state.delayed):
            return False  # the getter would receive that item
        return self._labels.may_be_empty(state) if self._has_labels else not state.size

    def _errors_when_empty(self, state: QueueState, *, may_give_up: bool) -> Answers:
        """Yields the errors that a get may raise when no item is available."""
        has_ended = state.is_shutdown and not state.occupied
        if has_ended:  # even while blocks are open, since the caller may be inside one of them
            yield Error("ShutDown"), state
        may_come_back = state.in_blocks > 0 and not state.discards
        if may_give_up and (not has_ended or may_come_back):
            yield Error("Empty"), state

    def _possible_takes(self, state: QueueState, call: Call) -> Iterator[tuple[object, QueueState]]:
        """Each item that the call may get next, and the state without it."""
        if self._has_labels:
            yield from (self._take(entry, rest, call) for entry, rest in self._labels.takes(state, call))
            return
        if state.items:
            entry, rest = self.order.pop(state)
            yield self._take(entry, rest, call)
        for index, delayed in enumerate(state.delayed):
            if not delayed.is_early_for(call):
                others = state.delayed[:index] + state.delayed[index + 1 :]
                yield self._take(delayed.entry, state._replace(delayed=others), call)

    def _take(self, entry: object, state: QueueState, call: Call) -> tuple[object, QueueState]:
        """Returns the item of a removed entry and the next state, which remembers the entry if it may come back."""
        block_id = _block_opened_by(call)
        item = with_return_count(self.order.item_of(entry)).item
        if block_id is None and not self._returns.redelivers:
            entry = self.order.with_item(entry, item)  # drops the count of its returns
        elif type(item) is Labelled:
            entry = self._labels.started(entry)
        if type(item) is Labelled:
            item = item.item
        may_come_back = block_id is not None or call.session in self.ending or call.number in self._gets.abandoned
        if may_come_back or (self._has_labels and self._returns.redelivers):  # `task_done` frees its id and lane
            taken = TakenItem(call.session, call.thread, call.number, entry, block=block_id)
            state = state._replace(taken=(*state.taken, taken))
        return item, state

    # --- reads

    def do_qsize(self, state: QueueState, call: Call) -> Answers:
        """Any number of the delayed items may have become available."""
        return ((size, state) for size in range(state.least_qsize, state.occupied + 1))

    def do_empty(self, state: QueueState, call: Call) -> Answers:
        """Both answers are possible if all items are delayed."""
        return ((is_empty, state) for is_empty in {not state.least_qsize, not state.occupied})

    # --- sessions

    def ended(self, state: QueueState, session: str) -> Iterator[QueueState]:
        return self._returns.after_session(state, session, self._gets)

    def undone(self, state: QueueState, call: Call) -> Iterable[QueueState]:
        own, rest = state.split_taken(lambda taken: taken.number == call.after)
        return self._returns.give_back(rest, [taken.entry for taken in own])

    def estimates(self, calls: Calls) -> Estimates:
        """In a FIFO queue, the items' order can mostly be inferred from all puts and gets together."""
        if not isinstance(self.order, Fifo):
            return {}
        items = {call.number: freeze(call.argument(0, default=None)) for call in calls if call.operation == "put"}
        puts, gets = order_of_items(calls, items, self._gets.items)
        return ranked(puts) | ranked(gets)


class Queue(SimpleQueue):
    """`queue.Queue(maxsize, redeliver)`."""

    counts_tasks: ClassVar[bool] = True

    def do_task_done(self, state: QueueState, call: Call) -> Answers:
        """Finishes `n` tasks that are outside blocks, beginning with those that the calling thread has taken."""
        n = call.argument(0, default=1)
        outside_blocks = state.unfinished - state.in_blocks
        if n and outside_blocks < n:
            yield Error("ValueError"), state
            return
        for session in self.releasable_sessions(call, [taken.session for taken in state.taken]):
            remaining = _without_done(state.taken, session, call.thread, n)
            yield None, state._replace(unfinished=state.unfinished - n, taken=remaining)

    def do_tasks(self, state: QueueState, call: Call) -> Answers:
        return self.do_get_many(state, call)

    def do_end_tasks(self, state: QueueState, call: Call) -> Answers:
        """Ends a block. Its tasks are finished if it succeeded, and otherwise its items come back."""
        _number, is_done = call.arguments
        own, rest = _split_block(state, call)
        if is_done:
            yield None, rest.with_finished(len(own))
            return
        entries = [self._returns.count_return(taken, is_certain=True) for taken in own]
        for following in self._returns.give_back(rest, entries, end=call):
            yield None, following
        if any(taken.session != call.session for taken in own):
            yield None, state  # a failed block does not report that its session was lost

    def do_postpone_tasks(self, state: QueueState, call: Call) -> Answers:
        own, rest = _split_block(state, call)
        _number, delay = call.arguments
        yield None, self._returns.postpone(rest, [taken.entry for taken in own], call, _seconds(delay))

    def do_reject_tasks(self, state: QueueState, call: Call) -> Answers:
        own, rest = _split_block(state, call)
        yield None, self._returns.reject(rest, [taken.entry for taken in own])

    def do_attempt(self, state: QueueState, call: Call) -> Answers:
        """Answers for the thread's innermost block, which has the highest number."""
        own = [taken for taken in state.taken if taken.thread == call.thread]
        blocks = [taken.block for taken in own if taken.block and taken.block[0] == call.process]
        if not blocks:
            yield Error("RuntimeError"), state
            return
        counts = [with_return_count(self.order.item_of(taken.entry)) for taken in own if taken.block == max(blocks)]
        for returns in range(max(count.least for count in counts), max(count.most for count in counts) + 1):
            yield returns + 1, state

    def do_cancel(self, state: QueueState, call: Call) -> Answers:
        item_id = name_of(*call.arguments)
        entry = self._labels.find(state, item_id)
        if entry is None:
            yield item_id in state.failed_ids, state._replace(failed_ids=state.failed_ids - {item_id})
        else:
            yield True, self._labels.remove(state, entry).with_finished(1)

    def do_state(self, state: QueueState, call: Call) -> Answers:
        return ((answer, state) for answer in self._labels.states_of(state, name_of(*call.arguments), call))

    def parts(self, call: Call) -> tuple[Part, ...]:
        """Splits a join that raised TasksLost in two, since the loss may happen while it waits."""
        if call.operation == "join" and call.outcome is Outcome.RAISED and call.value == "TasksLost":
            return ("begin_join", "fail_join")
        return super().parts(call)

    def do_begin_join(self, state: QueueState, call: Call) -> Answers:
        """The join may fail because of an earlier loss, or wait for a later one. Both are tried if both apply."""
        if state.has_lost:
            yield Error("TasksLost"), state._replace(has_lost=False, failed_joins=state.failed_joins | {call.number})
        if state.unfinished:
            yield Error("TasksLost"), state._replace(joiners=state.joiners | {call.number})

    def do_fail_join(self, state: QueueState, call: Call) -> Answers:
        if call.number in state.failed_joins:
            yield Error("TasksLost"), state

    def do_join(self, state: QueueState, call: Call) -> Answers:
        if not state.unfinished:
            yield None, state

    def do_full(self, state: QueueState, call: Call) -> Answers:
        yield state.is_full, state

    def do_unfinished_tasks(self, state: QueueState, call: Call) -> Answers:
        yield state.unfinished, state

    def do_maxsize(self, state: QueueState, call: Call) -> Answers:
        yield state.maxsize, state

    def do_set_maxsize(self, state: QueueState, call: Call) -> Answers:
        maxsize = call.argument(0, default=0)
        yield None, state._replace(maxsize=maxsize)

    do_resize = do_set_maxsize

    def do_is_shutdown(self, state: QueueState, call: Call) -> Answers:
        yield state.is_shutdown, state

    def do_clear(self, state: QueueState, call: Call) -> Answers:
        yield state.occupied, state.cleared()

    def do_shutdown(self, state: QueueState, call: Call) -> Answers:
        immediate = call.argument(0, default=False)
        if immediate:
            state = state.cleared()._replace(discards=True)
        yield None, state._replace(is_shutdown=True)


class LifoQueue(Queue):
    """`queue.LifoQueue(maxsize, redeliver)`."""

    order: ClassVar[Order] = Lifo()


class PriorityQueue(Queue):
    """`queue.PriorityQueue(maxsize, redeliver)`."""

    order: ClassVar[Order] = ByPriority()

    def _put(self, state: QueueState, call: Call, item: object) -> Answers:
        try:
            priority(item)  # an invalid item is refused even if the queue is full or shut down
            return tuple(super()._put(state, call, item))  # eager, so that its errors are raised in this `try`
        except (TypeError, ValueError) as error:  # raised by the put of an incomparable item, never by a get
            return ((Error(type(error).__name__), state),)


def _block_opened_by(get: Call) -> BlockId | None:
    """The `with tasks()` block that the call begins; None for any other get."""
    if get.operation != "tasks":
        return None
    _max_items, _blocking, _timeout, number, *_ = get.arguments
    return get.process, number


def _split_block(state: QueueState, end: Call) -> tuple[list[TakenItem], QueueState]:
    """Returns the items of the block that this call ends, and the state without them."""
    number, *_ = end.arguments
    return state.split_taken(lambda taken: taken.block == (end.process, number))


def _without_done(items: tuple[TakenItem, ...], session: str, thread: str, n: int) -> tuple[TakenItem, ...]:
    """Returns the items that remain taken after that thread of the session has called `task_done(n)`."""
    # The call shows that the thread has received the items of its earlier gets.
    updated = [_mark_arrived(taken, session, thread) for taken in items]
    own = [taken for taken in updated if taken.session == session and taken.block is None]
    done = sorted(own, key=lambda taken: taken.thread != thread)[:n]  # the thread's own items first
    return tuple(without(updated, done))


def _mark_arrived(taken: TakenItem, session: str, thread: str) -> TakenItem:
    """Marks the item as received if that thread has taken it."""
    if (taken.session, taken.thread) == (session, thread):
        return taken._replace(arrived=True)
    return taken


def delay_of(put: Call) -> float | None:
    """The delay of a put or put_many in seconds, if it has one."""
    delay: float | timedelta | None = put.argument(_DELAY_POSITION, default=None)
    return None if delay is None else _seconds(delay)


def _seconds(delay: float | timedelta) -> float:
    return delay.total_seconds() if isinstance(delay, timedelta) else delay
