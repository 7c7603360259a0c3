# SPDX-License-Identifier: Apache-2.0
"""Applies a change of many entries in parts, and defers the container's other calls meanwhile.

A replica applies one entry at a time, so adding a million keys in one step would hold up every lock of the group for
seconds. A large change is therefore applied in parts, one for each `Time` entry, and other objects are served in
between. It is still atomic: all calls of its container are *deferred* until it is complete, so none sees half of it.
Its caller is answered once nothing can refuse it.

A container has three kinds of work at `Time` entries: applying the next part of a large change, removing expired
entries, and timing the turns (see `turns.py`). The `rewriter` is the session with the turn for the whole container.

A transaction needs a moment at which none of its containers is *busy* with a large change or such a turn. If two of
them were busy in alternation, it would wait for ever. So it waits in the wait queues of all of them, and a call that
would make a container busy overtakes no earlier waiter. That moment therefore comes once the earlier calls are done.
Reads and small writes of a container that is not busy go on meanwhile.

`BatchWriter` applies the changes, and `DeferredCalls` holds the other calls back.

A *batch* is a packed list of byte strings: values for a sequence, and alternating keys and values for a mapping.
"""

from collections.abc import Iterable, Iterator
from dataclasses import astuple, dataclass
from itertools import chain
from typing import Any, Final

from dthreading.wire.kinds.containers import (
    CUT_EXTENDED,
    TRANSACT,
    identities_of,
    identity_of,
    pack_strings,
    string_count,
    string_lengths,
    strings_at,
)
from dthreading.wire.kinds.queue_items import is_item_ref
from dthreading.wire.limits import DELAY_US_MAX, ENTRIES_MAX, KEY_BYTES_MAX
from replicas.migration.versions import CLOCK_SINCE, FAIR_TRANSACTIONS_SINCE
from replicas.objects.base import PARKED, Caller, Operation, Parked, Refused, Replicated, Waiter, WaitQueue
from replicas.objects.clock import SOON
from replicas.objects.containers.entries import (
    CHANGE_ROW,
    ENTRY_BYTES,
    WHOLE_CONTAINER,
    EntryStore,
    last_piece,
    piece_rows,
    set_alarm,
)
from replicas.objects.containers.turns import Turns
from replicas.objects.usage import NO_SESSION


@dataclass(slots=True)
class PartialChange:
    """A change of many entries, and how far it has been applied.

    It first removes `removals` entries from `index` on, and then writes the batch there.

    Snapshots store the fields in this order.
    """

    batch: bytes
    """Packed strings: the values for a sequence, or alternating keys and values for a mapping."""
    count: int
    """The number of strings in the batch."""
    index: int = 0
    removals: int = 0
    step: int = 1
    """The distance between the entries to remove, as in a slice."""
    discards: bool = False
    """Whether an empty value in a mapping's batch removes its key."""
    new_keys: int | None = None
    """While the batch is only being checked against ENTRIES_MAX, the keys that it would add so far; else None."""
    done: int = 0
    """How many strings `take` has returned."""
    done_bytes: int = 0
    """The total size of those strings."""
    writer: int = NO_SESSION
    """The session against whose quota the entries count. Snapshots omit it."""

    @property
    def is_complete(self) -> bool:
        """Whether all removals are done, and all strings are taken."""
        return self.done == self.count and not self.removals

    @property
    def is_being_checked(self) -> bool:
        """Whether the new keys are still being counted, so that nothing is written yet."""
        return self.new_keys is not None

    def end_check(self) -> None:
        """Ends the counting of new keys, and returns to the start of the batch in order to write it."""
        self.new_keys = None
        self.done = 0
        self.done_bytes = 0

    def take(self, most: int) -> list[bytes]:
        """Returns up to `most` further strings of the batch, and advances past them."""
        strings = strings_at(self.batch, self.done, min(most, self.count - self.done), self.done_bytes)
        self.done += len(strings)
        self.done_bytes += sum(map(len, strings))
        return strings


AT_ONCE: Final = 8192
"""The most entries that one call changes by itself, in some thirty milliseconds."""

ENTRY_WEIGHT: Final = 4
"""How many units of `clock.WORK_AT_ONCE` it costs to change one entry, which is in several indexes."""

_EMPTY_BATCH: Final = pack_strings([])


_DEFERRED_CALL_WEIGHT: Final = 16
"""How many units of `clock.WORK_AT_ONCE` it costs to run one deferred call."""

_TRANSACTION_BYTES_PER_UNIT: Final = 2
"""A deferred transaction costs a further unit for this many bytes of its steps, of which each has ten or more."""

_BY_INDEX: Final = frozenset({"entry", "store", "remove"})
"""Operations whose first argument may be an index."""
_BY_ORDER: Final = frozenset({"rows", "rows_since", "cut", CUT_EXTENDED})
"""Operations that always address entries by their indexes."""
_CONDITIONAL: Final = frozenset({"splice", CUT_EXTENDED, "revise", "discard"})
"""Operations whose last argument is the container's version. They may use the turn for the whole container."""
_NON_WRITING: Final = frozenset({"changed", "stage", "unstage", "key_turn", "end_turn"})
"""Operations besides reads that change no entry."""


class BatchWriter:
    """Applies the changes of many entries of the container `owner`: small ones at once, and large ones in parts.

    `waiting` has the callers that wait for a change of the container.
    """

    __slots__ = ("_entries", "_owner", "_reserved", "_turns", "_waiting", "change", "checking")

    def __init__(self, owner: Replicated, entries: EntryStore, turns: Turns, waiting: WaitQueue) -> None:
        self._owner = owner
        self._entries = entries
        self._turns = turns
        self._waiting = waiting
        self.change: PartialChange | None = None
        """The large change in progress."""
        self._reserved = 0
        """The bytes of the footprint that `_reserve_for_change` has added."""
        self.checking = WaitQueue(owner)
        """The caller of `change`, while its new keys are being counted. The payload is the answer on success."""

    def may_make_busy(self, operation: str, arguments: tuple[Any, ...]) -> bool:
        """Whether the call would begin a turn for the whole container, or might begin a large change."""
        indexes = range(self._entries.order.size)
        batch = _EMPTY_BATCH
        match operation, arguments:
            case "update" | "revise" | "discard", (batch, _):
                removals = 0
            case "splice", (start, stop, batch, _):
                removals = len(indexes[start:stop])
            case "cut", (start, stop):
                removals = len(indexes[start:stop])
            case name, (start, stop, step, _) if name == CUT_EXTENDED and step:
                removals = len(indexes[start:stop:step])
            case _:
                return operation == "whole_turn"
        return is_item_ref(batch) or self._is_large(PartialChange(batch, string_count(batch), removals=removals))

    def splice(self, writer: int, indexes: range, batch: bytes = _EMPTY_BATCH, count: int = 0) -> None:
        """Removes the entries at these ascending indexes, and puts the batch's `count` values in their place."""
        self.check_capacity(count - len(indexes))
        is_large_clear = len(indexes) == self._entries.order.size > AT_ONCE
        # `remove_all` is faster, but wakes waiters in another order. Below CLOCK_SINCE, replicas of older releases
        # may apply the same entry, so it is used only if nobody waits.
        if is_large_clear and (self._has_clock or not self._waiting):
            self._entries.remove_all(self._waiting)
            indexes = range(0)
        change = PartialChange(
            batch, count, index=indexes.start, removals=len(indexes), step=indexes.step, writer=writer
        )
        self.begin_change(change)

    def extend(self, writer: int, batch: bytes) -> None:
        """Appends a batch's values to a sequence."""
        lengths = lengths_in(batch)
        end = self._entries.order.size
        if len(lengths) == 1 and end < ENTRIES_MAX:
            # A shortcut that halves the time of `append`. The only value is at the end of the batch.
            (length,) = lengths
            self._entries.insert(end, [batch[len(batch) - length :]], writer)
        else:
            self.splice(writer, range(end, end), batch, len(lengths))

    def change_mapping[T](self, call: Caller, change: PartialChange, *, answer: T) -> T | Parked:
        """Begins a change of a mapping and returns `answer`, or raises Refused if it would exceed ENTRIES_MAX.

        If a large change might not fit, its new keys are first counted in parts. `call` is parked meanwhile.
        """
        if self._is_large(change) and self._may_overflow(change):
            change.new_keys = 0  # makes `is_being_checked` true
            call.park(self.checking, answer)
            self.begin_change(change)
            return PARKED
        self.check_all_keys(change)
        self.begin_change(change)
        return answer

    def _may_overflow(self, change: PartialChange) -> bool:
        """Whether the mapping would exceed ENTRIES_MAX if all keys of `change` were new."""
        return self._entries.count() + change.count // 2 > ENTRIES_MAX

    def check_all_keys(self, change: PartialChange) -> None:
        """Raises Refused unless the mapping has the capacity for the new keys of `change`."""
        if self._may_overflow(change):
            strings = strings_at(change.batch, 0, change.count, 0)
            self.check_capacity(self._count_new_keys(change, strings))

    def _count_new_keys(self, change: PartialChange, strings: list[bytes]) -> int:
        """Returns how many keys these alternating keys and values of `change` would add to the mapping."""
        pairs = zip(strings[::2], strings[1::2], strict=True)
        written = [key for key, value in pairs if value or not change.discards]
        return len({identity_of(key) for key in written if self._entries.find(key) is None})

    def check_capacity(self, added: int) -> None:
        """Raises Refused if `added` more entries would exceed ENTRIES_MAX."""
        if self._entries.count() + added > ENTRIES_MAX:
            message = (
                f"{self._owner.kind} {self._owner.name!r} would have more than {ENTRIES_MAX} entries (ENTRIES_MAX)"
            )
            raise Refused("limit", message)

    @property
    def _has_clock(self) -> bool:
        return self._owner.machine.limits.machine_version >= CLOCK_SINCE

    def _is_large(self, change: PartialChange) -> bool:
        """Whether the change is to be applied in parts. That needs `Time` entries, and so the clock."""
        writes = change.count
        if not self._entries.is_sequence:
            writes //= 2  # a key and a value for each
        return change.removals + writes > AT_ONCE and self._has_clock

    def begin_change(self, change: PartialChange) -> None:
        """Applies a small change at once, and sets the alarm for `work` to apply a large one."""
        if self._turns.rewriter:
            self._turns.end(WHOLE_CONTAINER)  # even if the change turns out to be empty
        if self._is_large(change):
            self.change = change
            self._reserve_for_change()
            self._entries.is_written = True
            set_alarm(self._owner)
        else:
            self._advance(change, change.removals + change.count)

    def work(self, most: int) -> None:
        """Checks or applies the next part of the large change, for `most` units of `clock.WORK_AT_ONCE`.

        Without such a change, it removes expired entries. During one, that would shift the indexes of the change.
        """
        if (change := self.change) is None:
            self._entries.expire(most_started=most, most_removed=most // ENTRY_WEIGHT)
            return
        if change.is_being_checked:
            self._check_next_keys(change, most)
        else:
            self._advance(change, most // ENTRY_WEIGHT)
            if change.is_complete:
                self.change = None
        self._reserve_for_change()

    def _reserve_for_change(self) -> None:
        """Counts the entries that the large change has yet to add in the footprint.

        The caller has its answer long before the entries exist, and its next call must not find that memory free.
        """
        footprint = 0
        if (change := self.change) is not None:
            done, done_bytes = (0, 0) if change.is_being_checked else (change.done, change.done_bytes)
            entries = (change.count - done) // (1 if self._entries.is_sequence else 2)
            entries -= (
                self._entries.order.size if change.discards else change.removals
            )  # `revise` writes back what it has read
            footprint = len(change.batch) - done_bytes + max(0, entries) * (ENTRY_BYTES + self._entries.reserved_bytes)
        self._owner.add_footprint(footprint - self._reserved)
        self._reserved = footprint

    def _advance(self, change: PartialChange, most: int) -> None:
        """Removes or writes up to `most` entries."""
        removals = min(most, change.removals)
        if removals:
            self._entries.remove_range(range(change.index, change.index + removals * change.step, change.step))
            change.index += removals * (change.step - 1)  # past the entries that were kept in between
            change.removals -= removals
            self._owner.machine.elements += removals
        if change.done == change.count:
            return
        if self._entries.is_sequence:
            self._write_values(change, most - removals)
        else:
            self._write_pairs(change, most - removals)

    def _write_values(self, change: PartialChange, most: int) -> None:
        values = change.take(most)
        self._entries.insert(change.index, values, change.writer)
        change.index += len(values)
        self._owner.machine.elements += len(values)

    def _write_pairs(self, change: PartialChange, most: int) -> None:
        strings = change.take(2 * most)
        self._owner.machine.elements += len(strings) // 2
        keys, values = strings[::2], strings[1::2]
        if len(keys) > 1 and self._entries.expiry is None and (all(values) or not change.discards):
            identities = identities_of(keys)
            if len(set(identities)) == len(keys):
                self._entries.assign_many(identities, keys, values, change.writer)
                return
        for key, value in zip(keys, values, strict=True):
            entry = self._entries.find(key)
            if change.discards and not value:
                if entry is not None:
                    self._entries.remove(entry.serial)
            elif entry is None:
                self._entries.append(key, value, change.writer)
            else:
                self._entries.replace(entry, value, change.writer, assigns=True)

    def _check_next_keys(self, change: PartialChange, most: int) -> None:
        """Counts the new keys among the next `most`. After the last, refuses the change, or starts to write it.

        A new key that occurs in several parts of the batch is counted once for each.
        """
        assert change.new_keys is not None
        change.new_keys += self._count_new_keys(change, change.take(2 * most))
        if not self.checking:
            self.change = None  # its caller has gone
        elif change.done == change.count:
            (caller,) = self.checking.unpark_all()
            try:
                self.check_capacity(change.new_keys)
            except Refused as refusal:
                self.change = None
                caller.refuse(refusal)
            else:
                change.end_check()
                caller.answer(caller.payload)

    def dump_rows(self) -> Iterable[object]:
        """Returns the rows in which a snapshot stores the large change, if there is one."""
        if self.change is None:
            return ()
        batch, *progress, _writer = astuple(self.change)
        return chain(piece_rows(batch), [(CHANGE_ROW, last_piece(batch), *progress)])

    def load_change(self, piece: bytes, *progress: Any) -> None:
        """Loads the fields of a CHANGE_ROW."""
        self.change = PartialChange(self._entries.pieces.finish(piece), *progress)
        self._reserve_for_change()


class DeferredCalls(WaitQueue):
    """The calls that a container holds back, and the rules for when they may run. A payload has a call's arguments."""

    __slots__ = ("_batches", "_entries", "_turns")

    def __init__(self, owner: Replicated, entries: EntryStore, turns: Turns, batches: BatchWriter) -> None:
        super().__init__(owner)
        self._entries = entries
        self._turns = turns
        self._batches = batches

    @property
    def is_busy(self) -> bool:
        """Whether a large change, or a turn for the whole container, defers other writes."""
        return self._batches.change is not None or bool(self._turns.rewriter)

    @property
    def is_fair(self) -> bool:
        """Whether the machine version lets a transaction wait at all its containers."""
        return self.owner.machine.limits.machine_version >= FAIR_TRANSACTIONS_SINCE

    def must_wait(self, operation: Operation, arguments: tuple[object, ...], *, is_behind: bool) -> bool:
        """Whether the call has to wait, for one of four reasons.

        During a large change every call waits, so that none sees half of it. During a turn for the whole container,
        writes wait unless they expect the current version, as the write of the turn's holder does. A call that would
        make the container busy waits while it `is_behind` another. And a call with indexes waits until expired entries
        are removed, since they still occupy positions.
        """
        name = operation.name
        if self._batches.change is not None:
            return True
        if self._turns.rewriter and not operation.reads and name not in _NON_WRITING:
            uses_turn = name in _CONDITIONAL and arguments[-1] == self._entries.version
            return not uses_turn
        if is_behind and self.is_fair and self._batches.may_make_busy(name, arguments):
            return True
        uses_indexes = name in _BY_ORDER or (name in _BY_INDEX and type(arguments[0]) is int)
        return uses_indexes and self._entries.count_expired() > 0

    def park(self, waiter: Waiter) -> None:
        super().park(waiter)
        self.owner.may_defer = True

    def remove(self, waiter: Waiter) -> None:
        super().remove(waiter)
        if waiter.operation.name == TRANSACT:  # it may have run at another of its containers
            self._resume_after_transaction()

    def _resume_after_transaction(self) -> None:
        """Sets the alarm for the calls that a transaction has held back, unless another is still ahead of them."""
        first = next(iter(self), None)
        if first is None:
            self.update_may_defer()
        elif self.is_fair and first.operation.name != TRANSACT:
            set_alarm(self.owner)

    def _ready_calls(self) -> Iterator[Waiter]:
        """Yields the deferred calls that need not wait any longer, in order.

        This must be lazy: each call may begin a change or a turn that defers the following calls again.
        """
        is_behind = False
        for waiter in tuple(self):
            if self.must_wait(waiter.operation, waiter.payload, is_behind=is_behind) or _has_busy_twin(waiter):
                is_behind = True
            else:
                yield waiter

    def run_ready(self, most: int) -> None:
        """Runs deferred calls that need not wait any longer, in order, for about `most` units of work."""
        for waiter in self._ready_calls():
            waiter.leave()
            waiter.run_deferred()
            most -= _DEFERRED_CALL_WEIGHT
            if waiter.operation.name == TRANSACT:
                _, steps, *_ = waiter.payload
                most -= len(steps) // _TRANSACTION_BYTES_PER_UNIT
            if most < 0:
                break

    def update_may_defer(self) -> None:
        """Keeps `may_defer` set while timed work or deferred calls remain. The machine calls `defers` only then."""
        has_turns = self._turns.tick_us or self._turns.ticks_left
        self.owner.may_defer = bool(self._batches.change or self._entries.expiry or has_turns or self)

    def next_alarm_us(self) -> int | None:
        """Returns when the container's `on_time` is due again, or None if no timed work remains."""
        if self._batches.change is not None:
            return SOON
        if self and not self._turns.rewriter:  # during a turn, its end sets the alarm
            has_work = self._entries.count_expired() > 0 or any(self._ready_calls())
            if has_work:  # otherwise the calls wait for a transaction, which its last busy container will run
                return SOON
        expiry = self._entries.expiry
        alarms = (None if expiry is None else expiry.alarm_us, self._turns.tick_us or None)
        return min((alarm_us for alarm_us in alarms if alarm_us is not None), default=None)


def check_key(size: int) -> None:
    """Refuses a key of that many bytes if it is too long."""
    if size > KEY_BYTES_MAX:
        raise Refused("limit", f"a key of {size} bytes; the most is {KEY_BYTES_MAX} (KEY_BYTES_MAX)")


def check_ttl(ttl_us: int) -> None:
    """Refuses a time to live that is out of range."""
    if not 0 <= ttl_us <= DELAY_US_MAX:
        raise Refused("value", f"a time to live of {ttl_us} microseconds")


def mapping_change(writer: int, batch: bytes, *, discards: bool = False) -> PartialChange:
    """Returns the change that writes a batch to a mapping. With `discards`, an empty value removes its key.

    Raises Refused unless the batch consists of alternating keys and values.
    """
    lengths = lengths_in(batch)
    if len(lengths) % 2:
        raise Refused("value", "a batch has a key without a value")
    key_lengths = lengths[::2]
    if max(key_lengths, default=0) > KEY_BYTES_MAX:
        check_key(next(length for length in key_lengths if length > KEY_BYTES_MAX))
    return PartialChange(batch, len(lengths), discards=discards, writer=writer)


def lengths_in(batch: bytes) -> tuple[int, ...]:
    """Returns the lengths of the strings in a batch, or raises Refused if the batch is damaged."""
    try:
        return string_lengths(batch, 2 * ENTRIES_MAX)
    except ValueError as error:
        raise Refused("value", f"{error}; a container has at most {ENTRIES_MAX} entries (ENTRIES_MAX)") from None


def _has_busy_twin(waiter: Waiter) -> bool:
    """Whether the waiter is a transaction that waits at several containers, of which one is busy."""
    twins = waiter.twins or []
    for position, twin in enumerate(twins):
        if isinstance(twin.queue, DeferredCalls) and twin.queue.is_busy:
            if position > 1:  # move it forward, since each of thousands of containers may ask; the first twin must stay
                twins[1], twins[position] = twin, twins[1]
            return True
    return False
