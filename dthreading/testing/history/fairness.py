# SPDX-License-Identifier: Apache-2.0
"""Checks that waiters are served first come, first served: a call that was parked before another began goes first.

Each of these proves that the later call went first:

1. The later call succeeded while the earlier call was waiting, and the earlier call never succeeded.
2. Both calls were granted a lock, and the later call has the smaller fence.
3. Both calls took an item from a queue, and the later call has the older item. This is proof only if items leave the
   queue in the order of their puts.
"""

from collections.abc import Iterator, Sequence

from dthreading.testing.history.models.queue_labels import label_of_put
from dthreading.testing.history.models.queues import delay_of
from dthreading.testing.history.recorded import SESSION_ENDED, UNDO, Call, Outcome, freeze

__all__ = ["check"]

OPERATIONS = ("acquire", "put", "get")
"""Each has a wait queue of its own. (An Event serves all waiters at once; the model checks a Condition's order.)"""

FIFO_KINDS = frozenset({"Queue", "SimpleQueue"})


def check(name: str, kind: str, calls: Sequence[Call]) -> None:
    """Raises AssertionError if a waiter of the object `name` was overtaken.

    `calls` are the calls to the object, and the ends of the sessions that made them.
    """
    puts = {}
    if kind in FIFO_KINDS and not any(map(_may_return_items, calls)):
        puts = _puts_by_item(calls)
    for operation in OPERATIONS:
        competing = [call for call in calls if call.operation == operation and not _may_need_no_room(call)]
        for earlier, later in _began_while_waiting(competing):
            evidence = _evidence_of_overtaking(earlier, later, puts)
            if evidence is not None:
                raise AssertionError(
                    f"{name}: {evidence}:\n    {earlier} (waiting since {earlier.parked})\n    {later}"
                )


def _began_while_waiting(calls: Sequence[Call]) -> Iterator[tuple[Call, Call]]:
    """Yields each pair of a parked call and a call that began while it was waiting."""
    in_order = sorted(calls, key=lambda call: call.called)
    for earlier in calls:
        if earlier.parked is None:
            continue
        for later in in_order:
            if later.called > earlier.end:
                break
            if later.called >= earlier.parked:
                yield earlier, later


def _may_need_no_room(call: Call) -> bool:
    """Whether the call is a put with an id. As a duplicate or a replacement, it does not wait behind other puts."""
    label = label_of_put(call)
    return label is not None and bool(label.id)


def _may_return_items(call: Call) -> bool:
    """Whether the call may send taken items back to the queue, which newer items may have left meanwhile."""
    if call.operation == "end_tasks":
        _number, is_done = call.arguments
        return not is_done
    return call.operation in {SESSION_ENDED, UNDO, "postpone_tasks"}


def _puts_by_item(calls: Sequence[Call]) -> dict[object, Call]:
    """Returns the put of each item; nothing if any is repeated, delayed or labelled, which leaves the order open."""
    puts = [call for call in calls if call.operation == "put"]
    by_item = {
        freeze(put.argument(0, default=None)): put for put in puts if not delay_of(put) and not label_of_put(put)
    }
    if len(by_item) != len(puts):
        return {}
    return by_item


def _was_served(call: Call) -> bool:
    """Whether the call succeeded. An acquire fails by returning False, and a put or a get by raising."""
    if call.operation == "acquire" and call.value is False:
        return False
    return call.outcome is Outcome.RETURNED


def _evidence_of_overtaking(earlier: Call, later: Call, puts: dict[object, Call]) -> str | None:
    """Returns the evidence that `later` was served before `earlier`, or None if there is none.

    `puts` has the put of each item. It is empty unless items are known to leave in the order of their puts.
    """
    if not _was_served(later):
        return None
    if earlier.outcome is Outcome.UNKNOWN:
        return None  # it is not known when it stopped waiting
    if not _was_served(earlier):
        if earlier.end < later.end:
            return None  # it may have given up in time
        return "a later call was served while an earlier call was still waiting"
    if earlier.fence is not None and later.fence is not None and later.fence < earlier.fence:
        return "a later acquire has a smaller fence than an acquire that was already waiting"
    if earlier.operation == "get":
        put_for_later = puts.get(freeze(later.value))
        put_for_earlier = puts.get(freeze(earlier.value))
        if put_for_later is None or put_for_earlier is None:
            return None
        if put_for_later.end < put_for_earlier.called:
            return "a later get received an older item than a get that was already waiting"
    return None
