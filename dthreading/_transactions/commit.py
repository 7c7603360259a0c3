# SPDX-License-Identifier: Apache-2.0
"""The recorded steps of a transaction, and the calls that commit them.

All steps travel in one call, and the group applies all of them or none. Even so, a commit may take several calls, of
which only the last has any effect. The group may answer instead:

- `DIFFERS`: a stored value has other bytes than a step expects. Equal values can have different bytes, and only this
  process can decode them. If they are equal, the next call expects the stored bytes. Otherwise Conflict is raised.
- `WAIT_AT`: a queue is full. A call can wait only at the object to which it is sent, so the next one goes there.
- `UNUSABLE`: the group cannot use one of the objects. The next call goes to that object, which either attaches to it
  again or raises the reason.

`TransactionCommit` makes these decisions without I/O, so that threads and coroutines share it.
"""

import reprlib
from contextvars import ContextVar
from queue import Full
from typing import Any, Final

from dthreading._client.containers import mappings
from dthreading._client.containers.nested_values import lost_changes, registry
from dthreading._client.containers.sequences import IndexedProxy
from dthreading._client.handles import joint_calls
from dthreading._client.holds import fencing
from dthreading._client.holds.direct_changes import DirectChanges
from dthreading._client.holds.records import note_change
from dthreading._client.process import logger
from dthreading._client.queues.calls import Timer
from dthreading._client.queues.tasks import Block
from dthreading._client.session.calls import CALL, CALL_GUARDED, NO_SESSION, Answer, Request, Target
from dthreading.errors import (
    Conflict,
    DThreadingError,
    InternalError,
    LimitExceeded,
    OutcomeUnknown,
    ProtocolError,
    ShutDown,
)
from dthreading.wire.codec import pack_call, unpack
from dthreading.wire.kinds import containers as verbs
from dthreading.wire.kinds.containers import identity_of
from dthreading.wire.kinds.queue_items import RESULT_NOT_KEPT
from dthreading.wire.limits import ELEMENTS_PER_FRAME_MAX, ITEM_BYTES_MAX
from dthreading.wire.priorities import too_long

# --- the recorded steps


class Participant:
    """One object that the transaction uses. Its steps may have been given through several proxies."""

    __slots__ = ("expected", "has_puts", "index", "proxy", "target", "written")

    def __init__(self, index: int, proxy: Any) -> None:
        self.index = index
        self.proxy = proxy
        self.target: Target = proxy.target
        self.has_puts = False
        self.expected: set[bytes] = set()
        """The identities of the keys whose values the steps expect."""
        self.written: set[bytes] = set()
        """The identities of the keys that the steps change."""


class StepList:
    """The steps of one transaction, and their objects. A step that is refused leaves no trace."""

    def __init__(self) -> None:
        self.participants: list[Participant] = []
        self._by_name: dict[tuple[str, str, str, str], Participant] = {}
        self._steps: list[tuple[Any, ...]] = []
        self._proxies: list[Any] = []
        """The proxy of each step. Two proxies of one object may have different serializers."""
        self._steps_left = verbs.STEPS_MAX
        self._labels_left = verbs.LABELLED_STEPS_MAX
        self.size = 0
        """The size of the keys, values and items so far. The packed steps are somewhat larger."""

    def expects(self, target: Target, key: bytes) -> bool:
        """Returns whether a step expects a value under that key."""
        participant = self._by_name.get((target.group, target.namespace, target.name, target.kind))
        return participant is not None and identity_of(key) in participant.expected

    def check_room(self, size: int) -> None:
        """Raises LimitExceeded unless another step of that size fits."""
        if not self._steps_left:
            raise LimitExceeded(f"a transaction has at most {verbs.STEPS_MAX} steps (STEPS_MAX)")
        if self.size + size > ITEM_BYTES_MAX:
            raise too_large(self.size + size)

    def add(self, proxy: Any, verb: int, arguments: tuple[Any, ...]) -> None:
        """Records a step on a resolved proxy. `wire/kinds/containers.py` lists the arguments of each verb."""
        size = sum([len(argument) for argument in arguments if type(argument) is bytes])
        self.check_room(size)
        is_labelled = verbs.has_label(verb, arguments)
        if is_labelled and not self._labels_left:
            raise LimitExceeded(verbs.TOO_MANY_LABELS)
        participant = self._participant(proxy)
        match verb, arguments:
            case verbs.EXPECT, (key, _) if identity_of(key) in participant.written:
                raise ValueError(
                    f"the transaction has already written {_describe(proxy, key)}, and neither reads nor expectations"
                    " see its steps. Expect each key once, before writing it. To change a key twice, compute its final"
                    " value and set() that, or use increment()"
                )
            case verbs.EXPECT, (key, None):
                mappings.unwatch_key(participant.target, key)
            case verbs.EXPECT, (key, _):
                participant.expected.add(identity_of(key))
            case verbs.SET | verbs.INCREMENT, (key, *_):
                participant.written.add(identity_of(key))
            case verbs.PUT, _:
                participant.has_puts = True
        if verb != verbs.FINISH:
            self._steps_left -= 1
        if is_labelled:
            self._labels_left -= 1
        self.size += size
        self._proxies.append(proxy)
        self._steps.append((participant.index, verb, *arguments))

    def add_outcome(self, outcome: bytes | str) -> None:
        """Adds the result of the finished job, or the reason why there is none, to the first step, which is FINISH."""
        self._steps[0] += (outcome,)
        if self.size + len(outcome) > ITEM_BYTES_MAX // 2 and len(pack_call(self._steps)) > ITEM_BYTES_MAX:
            self._steps[0] = (*self._steps[0][:-1], f"{RESULT_NOT_KEPT}it would have made the transaction too large")

    def _participant(self, proxy: Any) -> Participant:
        target = proxy.target
        name = target.group, target.namespace, target.name, target.kind
        if name not in self._by_name:
            if self.participants:
                self.participants[0].target.check_same_group(target, "a transaction")
            participant = Participant(len(self.participants), proxy)
            self.participants.append(participant)
            self._by_name[name] = participant
        return self._by_name[name]

    def pack(self) -> bytes:
        """Returns the steps as bytes."""
        packed = pack_call(self._steps)
        if len(packed) > ITEM_BYTES_MAX:
            raise too_large(len(packed))
        # Only priorities can have so many elements, each of which takes at least one byte.
        if len(packed) - self.size > ELEMENTS_PER_FRAME_MAX:
            try:
                unpack(packed)
            except ProtocolError as error:
                raise too_long(f"{error} in one transaction") from None
        return packed

    def compare(self, position: int, stored: bytes | None) -> None:
        """Raises Conflict unless the stored value meets an expectation. Otherwise makes it expect these very bytes.

        The group compares bytes, and equal values can have different ones: 1 and 1.0, or dicts in another order.
        """
        index, verb, key, expected = self._steps[position]
        proxy = self._proxies[position]
        if stored is None:
            problem = "is missing"
            is_met = proxy.kind == "Value" and proxy.decode(expected) is None  # as an unset one reads
        elif stored == verbs.OMITTED:
            problem = "exists" if expected is None else "has another value"
            is_met = False
        else:
            problem = "has another value"
            is_met = proxy.decode(stored) == proxy.decode(expected)
        if not is_met:
            if stored is None:
                mappings.note_conflict(proxy.target, key)
            raise Conflict(f"the transaction did not happen: {_describe(proxy, key)} {problem}")
        self._steps[position] = index, verb, key, stored


def too_large(size: int) -> LimitExceeded:
    """Returns the error for a transaction of at least that size."""
    return LimitExceeded(f"a transaction of {size} bytes or more; the limit is {ITEM_BYTES_MAX} (ITEM_BYTES_MAX)")


def _describe(container: Any, key: bytes) -> str:
    return f"{reprlib.repr(container.decode_key(key))} of {container.target}"


# --- the warning about edits that have bypassed the transaction

OWN_CONFLICTS_BEFORE_WARNING: Final = 3
"""How many conflicts in a row with the caller's own edits cause a warning.

An edit such as `setdefault` changes the value only once, so a later attempt succeeds.
"""

_own_conflicts: Final = ContextVar("dthreading.own_conflicts", default=0)
"""How many of the caller's transactions in a row have conflicted with their own edits."""

_EDITED: Final = (
    "a transaction's block has edited a dict, list or set inside a value that it expects. That is written at once, on"
    " every attempt: read the value with copy.deepcopy()"
)


def check_edits(steps: StepList, direct: DirectChanges, conflicting: bytes | None = None) -> None:
    """Warns if the block has edited an expected value, as it can through a tuple or a shallow copy.

    `conflicting` is the stored value that has caused a Conflict, if any.

    The program has probably meant that edit to be part of its transaction, but it was written at once. As long as the
    program may be correct, the warning is only logged, since `-W error` would turn it into an exception.
    """
    written = [value for (target, key), value in direct.edited.copy().items() if steps.expects(target, key)]
    own_conflicts = _own_conflicts.get() + 1 if conflicting in written else 0
    _own_conflicts.set(own_conflicts)
    if own_conflicts >= OWN_CONFLICTS_BEFORE_WARNING:
        lost_changes.warn(_EDITED)
    elif written:
        logger.report(_EDITED)


# --- committing

_WAITS_FOR_ROOM: Final = CALL_GUARDED._replace(needs_answer=False)
"""The policy of a call that may wait at a full queue.

As for a put, a timeout raises Full in an outage too: either way nothing has happened.
"""


class CommitOutcome:
    """Says whether a commit has happened. The transaction keeps only this, so that its values can be freed."""

    has_happened: bool | None = False
    """True or False, but None from the start of a call until it is known what that call has done."""


class TransactionCommit:
    """Decides which call to make next, until one has succeeded.

    Args:
        steps: the transaction's steps, of which there is at least one.
        block: the `with task()` block that the steps finish, if any.
        timer: limits the wait for room.
        direct: the changes that the `with` block has made outside the transaction.
        outcome: the object in which to note whether the transaction has happened.

    """

    def __init__(
        self, steps: StepList, block: Block | None, timer: Timer, direct: DirectChanges, outcome: CommitOutcome
    ) -> None:
        self.outcome = outcome
        self._direct = direct
        self._steps = steps
        self._block = block
        self._timer = timer
        queues = [participant for participant in steps.participants if participant.has_puts]
        self._called = (queues or steps.participants)[0]
        """The object that the next call goes to, and the only one at which it can wait."""
        self._passed: set[int] = set()
        """The indexes of the objects that have had room."""
        joint_calls.announce(verbs.TRANSACT, [participant.target for participant in steps.participants])

    def next_call(self, caller: int) -> tuple[Request, float | None]:
        """Returns the next request and its timeout. `caller` is the token of the thread or task."""
        participants = self._steps.participants
        packed = self._steps.pack()
        for participant in participants:
            registry.flush_all_inserted(participant.proxy)
        waits = self._called.has_puts and self._timer.waits
        passed = verbs.pack_step_numbers(sorted(self._passed))
        arguments = (packed, passed, waits, caller)  # the session adds the handles
        targets = tuple([participant.target for participant in participants])
        policy = _WAITS_FOR_ROOM if waits else CALL
        request = fencing.prepare(Request(self._called.target, verbs.TRANSACT, arguments, policy, targets))
        self.outcome.has_happened = None
        return request, self._timer.next_timeout() if waits else None

    def on_error(self, error: Exception) -> None:
        """Notes that the transaction has not happened, if the error of a call shows that.

        Any error but a refusal may come from a signal handler, and says nothing of the call.
        """
        if isinstance(error, OutcomeUnknown | InternalError | ProtocolError):
            return
        if isinstance(error, DThreadingError | ShutDown | TypeError):
            self.outcome.has_happened = False

    def on_answer(self, answer: Answer) -> None:
        """Notes the success, raises Conflict or Full, or prepares for the next call."""
        self.outcome.has_happened = answer.value is True
        match answer.value:
            case True:
                self._note_success()
            case False if answer.session == NO_SESSION:  # Full, as for a `put` with a timeout
                raise Full("the transaction did not happen: the group was unreachable, or did not answer in time")
            case False:
                raise Full(
                    f"the transaction did not happen: {self._called.target} had no free space for its items before the"
                    " timeout"
                )
            case verbs.WAIT_AT, index:
                self._passed.add(self._called.index)
                self._called = self._steps.participants[index]
            case verbs.UNUSABLE, index:
                self._called = self._steps.participants[index]
            case verbs.DIFFERS, differences:
                self._compare(differences)
            case _:
                self.outcome.has_happened = None
                raise ProtocolError("the group has sent an invalid answer to a transaction")

    def _compare(self, differences: tuple[tuple[int, bytes | None], ...]) -> None:
        for position, stored in differences:
            try:
                self._steps.compare(position, stored)
            except Conflict:
                check_edits(self._steps, self._direct, conflicting=stored)
                raise

    def _note_success(self) -> None:
        """Updates this process's records of the finished block and of the changed containers."""
        if self._block is not None:
            self._block.note_finished()
        for participant in self._steps.participants:
            participant.target.known = True
            registry.release(participant.proxy, participant.written)
            if isinstance(participant.proxy, IndexedProxy):  # the only step on a List is `append`
                participant.proxy.note_addition()
            if participant.written or isinstance(participant.proxy, IndexedProxy):
                note_change(participant.target)
        check_edits(self._steps, self._direct)
