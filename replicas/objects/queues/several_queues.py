# SPDX-License-Identifier: Apache-2.0
"""A get from several queues, of which exactly one delivers an item. It is the operation `Queue.get_first`.

A client cannot build this from ordinary gets. If it waited at two queues, both might deliver at the same moment, and it
would have to give one item back. So one call waits among the ordinary getters of each queue, with a *twin* at each (see
`Waiter`). The first queue that serves its twin removes the others in the same log entry.

`dthreading/wire/kinds/queue_rules.py` has the format of the call. `title_of` names the waiters of a queue for
operators.
"""

from contextlib import suppress
from typing import Final

from dthreading.wire.kinds.containers import unpack_step_numbers
from dthreading.wire.kinds.queue_rules import GET_FIRST, QUEUES_MAX
from replicas.objects.base import PARKED, Caller, Refused, Services, Waiter, blaming
from replicas.objects.queues.deliveries import FORGET
from replicas.objects.queues.getters import GetFirstRequest
from replicas.objects.queues.simple_queue import SimpleQueue


def _method_of(waiter: Waiter) -> str:
    """Returns the method that the program has called, if the waiter takes or puts a batch or waits for a result.

    Returns "" for any other waiter. A call for at most one item is sent as `get` or `task` would send it, and so gets
    their name.
    """
    operation = waiter.operation.name
    if operation == "job_result":
        return "result"
    if operation.startswith("put_many"):
        return "put_many"
    if operation not in {"get_many", "get_in_block"}:
        return ""
    most, block = waiter.payload
    if block:
        return "task" if most == 1 else "tasks"
    return "get" if most == 1 else "get_many"


NAMES_SHOWN_CHARS_MAX: Final = 200
"""How long the names in a waiter's title may be together. A listing repeats them for each waiter of each queue."""


def get_from_any(
    machine: Services, call: Caller, handles: bytes, blocking: bool, thread: int, block: int, in_block: bool
) -> object:
    """Takes one item for a block from the first of these queues that has one, or waits at all of them.

    `in_block` says that the caller is inside a block of one of them. All then treat it as `get_in_block` does.
    """
    given = []
    for index, handle in enumerate(_unpack_handles(handles)):
        try:
            queue = machine.attached(call.session, handle)
        except Refused:
            return b"", b"", index
        if not isinstance(queue, SimpleQueue) or queue.contents.deliveries.mode == FORGET or not block:
            raise Refused("value", "a get at several queues needs a block, and queues with tasks")
        given.append(queue)
    wanted = GetFirstRequest(1, block, tuple([queue.number for queue in given]), in_block)
    # The call counts as a take at every queue, so it puts the caller's retry options in force in all of them.
    for queue in given:
        if queue.has_other_retry_options:
            with blaming(queue):
                queue.apply_retry_options(call.session, takes=True)
            if queue.fault is not None:
                raise queue.fault.fresh()

    for queue in given:
        if queue.contents.size:
            # The call parks even now, so that its acknowledgement or undo reaches the queue of its item.
            _park(call, [queue], wanted, thread)
            try:
                queue.getters.serve()
                queue.putters.admit()
            except Exception as error:  # noqa: BLE001 - that queue's quarantine refuses the call
                machine.blame(queue, error)
            return PARKED
    # No queue has a ready item.
    if all(queue.getters.is_drained(call.session, in_block=in_block) for queue in given):
        raise Refused("shutdown")
    if not (blocking or any(queue.contents.backoffs.size for queue in given)):
        raise Refused("empty")
    distinct = list(dict.fromkeys(given))  # two handles may have the same queue
    waiter = _park(call, distinct, wanted, thread)
    if not blocking:
        waiter.owner.withdrawn(waiter)  # as after a timeout, it gets an item that is in its backoff
    return PARKED


def serve_from_any_backoff(waiter: Waiter) -> bool:
    """Gives a `get_first` whose time is up an item that is in its backoff. Returns whether any queue had one."""
    twins = {twin.owner.number: twin for twin in waiter.twins or ()}
    for twin in filter(None, map(twins.get, GetFirstRequest(*waiter.payload).queues)):
        queue = twin.owner
        if isinstance(queue, SimpleQueue) and queue.contents.backoffs.size:
            queue.machine.touch(queue)
            with blaming(queue):
                queue.serve_from_backoff(twin)
            if waiter.queue is None:  # the call has been answered
                return True
    return False


def title_of(called: SimpleQueue, waiter: Waiter) -> str:
    """Returns the method that operators see for a waiter, or "" if the default of `SimpleQueue.title` is right."""
    if waiter.operation.name != GET_FIRST:
        method = _method_of(waiter)
        return f"{called.kind}.{method}" if method else ""
    numbers = dict.fromkeys(GetFirstRequest(*waiter.payload).queues)
    shown = []
    room = NAMES_SHOWN_CHARS_MAX
    for queue in map(called.machine.numbered, numbers):
        if queue is None or queue.namespace != called.namespace:
            continue  # the reader may have no right to another namespace
        room -= len(repr(queue.name))
        if room < 0:
            break
        shown.append(repr(queue.name))
    if omitted := len(numbers) - len(shown):
        shown.append(f"{omitted} not shown")
    return f"task_from({', '.join(shown)})"


def _unpack_handles(packed: bytes) -> list[int]:
    with suppress(ValueError):
        handles = unpack_step_numbers(packed)
        if 0 < len(handles) <= QUEUES_MAX:
            return handles
    raise Refused("limit", f"a call waits at 1 to {QUEUES_MAX} queues (QUEUES_MAX)")


def _park(call: Caller, queues: list[SimpleQueue], wanted: GetFirstRequest, thread: int) -> Waiter:
    """Adds the call to the getters of each queue, as a call of the first."""
    first, *others = queues
    for queue in queues:
        queue.machine.touch(queue)
    caller = Caller(first, first.operations[GET_FIRST], call.session, call.call_slot, call.number)
    caller.park(first.getters, tuple(wanted), thread)
    waiter = next(reversed(first.getters))
    for queue in others:
        waiter.add_twin(queue.getters)
    return waiter
