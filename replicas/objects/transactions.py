# SPDX-License-Identifier: Apache-2.0
"""Transactions: steps on several containers and queues that take effect in one log entry, or not at all.

Nothing is ever undone. Each object first collects its steps in a *draft*, which makes every check and changes nothing.

A transaction is a call of one of its objects. A call of a queue waits for room in that queue, and a call of a container
waits for all busy containers. If another object is in the way, the answer tells the client to call that one instead.
"""

from collections.abc import Callable, Iterable
from types import NoneType
from typing import Any, Final

from dthreading.errors import ProtocolError
from dthreading.wire.codec import unpack
from dthreading.wire.kinds.containers import (
    DIFFERS,
    EXPECT,
    FINISH,
    LABELLED_STEPS_MAX,
    OMITTED,
    SET,
    STEPS_MAX,
    TOO_MANY_LABELS,
    TRANSACT,
    UNUSABLE,
    WAIT_AT,
    has_label,
    unpack_step_numbers,
)
from dthreading.wire.limits import ITEM_BYTES_MAX
from replicas.migration.versions import LABELS_SINCE
from replicas.objects import owners
from replicas.objects.base import PARKED, Caller, Refused, Replicated, Waiter, WaitQueue, operation

type _Steps = tuple[tuple[Any, ...], ...]

INVALID: Final = Refused("value", "the transaction has invalid steps or handles")

BYTES_OR_NONE: Final = (bytes, NoneType)


class TransactionDraft:
    """The steps of a transaction on one object. Only `apply` changes the object, and it must not refuse."""

    is_busy = False
    """Whether the object defers writes at present. The draft is then given no steps."""
    wait_queue: WaitQueue | None = None
    """The wait queue in which to wait for room, if a step puts into a full queue."""

    def stored(self, key: bytes) -> bytes | None:  # noqa: ARG002 - only mappings have keys
        """Returns the value of a key before the transaction, or None if it is missing."""
        raise INVALID.fresh()

    def add(self, step: tuple[Any, ...]) -> None:
        """Checks and records a verb with its arguments."""
        raise NotImplementedError

    def check(self) -> None:
        """Makes the checks that concern all steps together."""

    def apply(self) -> None:
        """Makes the changes."""
        raise NotImplementedError


class Transactional(Replicated):
    """An object that can take part in a transaction."""

    def draft(self, call: Caller) -> TransactionDraft:
        """Returns an empty draft."""
        raise NotImplementedError

    def defer_transaction(self, call: Caller, arguments: tuple[object, ...], objects: Iterable[Replicated]) -> bool:  # noqa: ARG002
        """Parks a transaction until none of its objects is busy, if that is needed and possible here; else False.

        A queue leaves that to a container, since the timeout of its own calls is meant for the wait for room.
        """
        return False

    def title(self, waiter: Waiter) -> str:
        if waiter.operation.name == TRANSACT:
            return "a transaction"
        return super().title(waiter)

    @operation(stores=True)
    def transact(
        self, call: Caller, handles: bytes, packed: bytes, passed: bytes, blocking: bool, thread: int
    ) -> object:
        """Applies all steps or none. `kinds.containers` has the formats and the answers.

        `passed` has the indexes of the queues that had room at an earlier attempt. The caller does not wait for those
        again, or two queues that are never free at the same moment would keep it out for ever.
        """
        # 1. Find the objects, and wait until no container among them is busy.
        objects: dict[Transactional, TransactionDraft] = {}
        for index, handle in enumerate(_numbers(handles)):
            try:
                obj = self.machine.attached(call.session, handle)
            except Refused:
                return UNUSABLE, index  # a call of that object gets the reason, which only its replica may know
            if not isinstance(obj, Transactional) or obj in objects:
                raise INVALID.fresh()
            objects[obj] = _run_blaming(obj, obj.draft, call)
        if self not in objects:
            raise INVALID.fresh()
        arguments = handles, packed, passed, blocking, thread
        if self.defer_transaction(call, arguments, objects):
            return PARKED
        # 2. Check the expectations and all other steps. Nothing changes yet, so a refusal needs no undoing.
        drafts = list(objects.values())
        passed_indexes = frozenset(_numbers(passed))
        steps = self._unpack_steps(packed, len(drafts))
        self.machine.elements += len(steps)
        _check_lifetimes(steps, list(objects), _numbers(handles))

        if differences := _differences(steps, list(objects.items())):
            return DIFFERS, differences
        self._fill_drafts(steps, objects)
        # 3. Wait for room in this queue. If another object is in the way, the client has to call that one.
        wait_queue = objects[self].wait_queue
        if wait_queue is not None:
            if not blocking:
                return False
            return call.park(wait_queue, arguments, thread)
        for index, draft in enumerate(drafts):
            lacks_room = draft.wait_queue is not None and index not in passed_indexes
            if draft.is_busy or lacks_room:
                return WAIT_AT, index

        # 4. Apply all drafts.
        for obj, draft in objects.items():
            self.machine.touch(obj)  # for snapshots, and for the embedded group's syncs and read caches
            try:
                draft.apply()
            except Exception as error:  # noqa: BLE001 - the others take their steps, so that they agree with each other
                self.machine.blame(obj, error)
        if faults := [obj.fault for obj in objects if obj.fault is not None]:
            raise faults[0].fresh()
        return True

    def _unpack_steps(self, packed: bytes, object_count: int) -> _Steps:
        """Returns the steps, after checking their number and that each has an index and a verb."""
        limit = self.machine.limits.item_bytes_max
        if len(packed) > limit:
            raise Refused("limit", f"a transaction of {len(packed)} bytes; the group allows {limit} (item_bytes_max)")
        try:
            steps = unpack(packed)
        except ProtocolError:
            raise INVALID.fresh() from None
        if type(steps) is not tuple:
            raise INVALID.fresh()
        if len(steps) > STEPS_MAX + 1:  # one more for FINISH
            raise Refused("limit", f"a transaction has at most {STEPS_MAX} steps (STEPS_MAX)")
        for step in steps:
            match step:  # here and in the drafts, `isinstance` is several times quicker than a class pattern
                case index, verb, *_ if isinstance(index, int) and isinstance(verb, int) and 0 <= index < object_count:
                    pass
                case _:
                    raise INVALID.fresh()
        may_have_too_many = len(steps) > LABELLED_STEPS_MAX and self.machine.limits.machine_version >= LABELS_SINCE
        if may_have_too_many and sum(has_label(step[1], step[2:]) for step in steps) > LABELLED_STEPS_MAX:
            raise Refused("limit", TOO_MANY_LABELS)
        return steps

    def _fill_drafts(self, steps: _Steps, objects: dict[Transactional, TransactionDraft]) -> None:
        """Gives the drafts all steps but the expectations, or raises Refused."""
        by_index = list(objects.items())
        try:
            for step in steps:
                obj, draft = by_index[step[0]]
                if step[1] != EXPECT and not draft.is_busy:
                    _run_blaming(obj, draft.add, step[1:])
        except Refused as refusal:
            if refusal.code != "type":
                raise
            # The machine adds its version only if the call has not waited. See `with_version`.
            raise Refused(refusal.code, refusal.message, self.machine.limits.machine_version) from None
        for obj, draft in by_index:
            _run_blaming(obj, draft.check)


def _run_blaming[T](obj: Transactional, function: Callable[..., T], *arguments: object) -> T:
    """Calls code of one of a transaction's objects. A bug in it breaks that object, and refuses the transaction."""
    try:
        return function(*arguments)
    except Exception as error:  # noqa: BLE001 - see `Services.blame`
        obj.machine.blame(obj, error)
        assert obj.fault is not None
        raise obj.fault.fresh() from None


def _numbers(data: bytes) -> list[int]:
    try:
        return unpack_step_numbers(data)
    except ValueError:
        raise INVALID.fresh() from None


def _check_lifetimes(steps: _Steps, objects: list[Transactional], handles: list[int]) -> None:
    """Refuses a step that stores in a temporary object through a handle that has not asked for one."""
    if not any(obj.is_temporary for obj in objects):
        return
    for index, verb, *arguments in steps:
        is_removal = verb == SET and arguments[1:2] == [None]
        if verb not in {EXPECT, FINISH} and not is_removal:
            owners.check_store(objects[index], handles[index])


def _differences(
    steps: _Steps, objects: list[tuple[Transactional, TransactionDraft]]
) -> tuple[tuple[int, bytes | None], ...]:
    """Returns the position and the stored value of each expectation whose bytes differ, as far as they fit an answer.

    Equal values may have different bytes, and only the client can compare them.
    """
    differences = []
    room = ITEM_BYTES_MAX
    for position, step in enumerate(steps):
        obj, draft = objects[step[0]]
        if step[1] != EXPECT or draft.is_busy:
            continue
        match step:
            case _, _, key, expected if isinstance(key, bytes) and isinstance(expected, BYTES_OR_NONE):
                stored = _run_blaming(obj, draft.stored, key)
            case _:
                raise INVALID.fresh()
        if stored == expected:
            continue
        if stored is not None:
            if expected is None or len(stored) > ITEM_BYTES_MAX:
                return ((position, OMITTED),)
            room -= len(stored)
            if room < 0:
                break
        differences.append((position, stored))
    return tuple(differences)
