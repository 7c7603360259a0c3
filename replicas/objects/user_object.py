# SPDX-License-Identifier: Apache-2.0
"""An object of a user's class in the replicated state: opaque bytes, and the calls that wait.

Replicas store and patch the object's state, but never load it. The pickled instance is its *image*. Its large dicts are
stored apart, as *tables*, so that a change logs only the entries concerned.

Methods run in the leader's *worker*, a separate process (`replicas/classes`). They run ahead of the log, and a `Ran`
entry carries their results. Meanwhile the log may move on. For example, a caller may time out, or another client may
reset the object, before the `Ran` is applied. So the entry takes effect only if it starts from exactly the current
state, and all calls that it answers still wait. Every replica checks that, and a wrong speculation changes nothing.

A *guard* is a condition that a method's callers wait for. Three ready-made classes are not wholly opaque: the replicas
know the limit of a `RateLimiter`, the holder of a `Claim`, and the leader of an `Election` (see `ready_made.py`). The
code that involves `journal` serves only data of machine version 2: see `migration/legacy_journal.py`.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from itertools import chain, islice
from typing import Any, Final, NamedTuple

from dthreading.wire import refusal_texts
from dthreading.wire.admin.answers import ShownHolder
from dthreading.wire.classes.call_formats import DIGEST_BYTES, FOLLOW, FOLLOW_PREFIX, without_marks
from dthreading.wire.classes.program import CLAIM, RATE_LIMITER, TAKES_OVER, without_version
from replicas.classes.worker_messages import (
    TABLE_ENTRY_BYTES,
    CallOutcome,
    Change,
    Due,
    Hunk,
    Key,
    Stored,
    Tag,
    by_clock,
    leaver_of,
    unpack,
)
from replicas.migration.legacy_journal import LegacyJournal
from replicas.migration.versions import (
    EQUAL_ARGUMENTS_SINCE,
    FORMER_CLASSES_SINCE,
    OWN_CLASSES_SINCE,
    OWN_OPTIONS_SINCE,
    REVISED_SINCE,
)
from replicas.objects.base import PARKED, Caller, Parked, Refused, Replicated, Services, Waiter, WaitQueue, operation
from replicas.objects.class_catalogue import Definition, Writer
from replicas.objects.class_versions import check_caller, check_class
from replicas.objects.given_arguments import GivenValues, with_seen
from replicas.objects.ready_made import (
    NO_TAKER,
    ClaimTaker,
    Rate,
    encode_rate,
    given_rate,
    is_taken,
    leader_in,
    names_no_leader,
    note_rate,
    payload_with_rate,
    rate_in_answer,
    rate_in_arguments,
)

# --- The stored state

ROW_BYTES: Final = 64 * 1024
"""The most bytes of the image in one snapshot row, few enough to be written between two messages."""
ROW_ENTRIES: Final = 200
"""The most entries of a table in one snapshot row, whatever their size."""


@dataclass(slots=True)
class PickledState:
    """The image and the tables of one object."""

    image: bytes = b""
    """The pickled instance. It is empty until a worker has made the instance."""
    tables: dict[int, dict[int, bytes]] = field(default_factory=dict)
    """The pickled entries, by table number and serial."""
    tables_footprint: int = 0

    @property
    def footprint(self) -> int:
        """The approximate memory of the image and the tables, in bytes."""
        return len(self.image) + self.tables_footprint

    def copy(self) -> PickledState:
        """Returns a copy that later changes do not affect."""
        tables = {number: entries.copy() for number, entries in self.tables.items()}
        return PickledState(self.image, tables, self.tables_footprint)

    def apply(self, change: Change) -> None:
        """Applies the differences that a worker has reported. None in place of a table or an entry removes it."""
        if change.hunks:
            self._patch_image(change.hunks)
        for number, changed in change.tables.items():
            if changed is None:
                self.tables_footprint -= _footprint_of(self.tables.pop(number, {}).values())
            else:
                self._patch_table(number, changed)

    def _patch_image(self, hunks: Iterable[Hunk]) -> None:
        """Replaces ranges of the image. The hunks must be in ascending order, and must not overlap."""
        pieces: list[bytes | memoryview] = []
        view = memoryview(self.image)
        position = 0
        for start, end, new in hunks:
            pieces += (view[position:start], new)
            position = end
        self.image = b"".join((*pieces, view[position:]))

    def _patch_table(self, number: int, changed: dict[int, bytes | None]) -> None:
        entries = self.tables.setdefault(number, {})
        self.tables_footprint += _footprint_of(changed.values()) - _footprint_of(map(entries.get, changed))
        for serial, entry in changed.items():
            if entry is None:
                entries.pop(serial, None)
            else:
                entries[serial] = entry

    def image_pieces(self) -> Iterator[bytes]:
        """Yields the image in pieces that each fit a snapshot row."""
        for start in range(0, len(self.image), ROW_BYTES):
            yield self.image[start : start + ROW_BYTES]

    def table_rows(self) -> Iterator[tuple[object, ...]]:
        """Yields the snapshot rows of the tables: a table's number, followed by alternating serials and entries."""
        for number, entries in self.tables.items():
            remaining = iter(entries.items())
            for _ in range(0, max(len(entries), 1), ROW_ENTRIES):  # an empty table has a row too
                yield number, *chain.from_iterable(islice(remaining, ROW_ENTRIES))

    def load_table_row(self, row: Sequence[Any]) -> None:
        """Restores one of `table_rows`."""
        number, *flat = row
        self.tables.setdefault(number, {}).update(zip(flat[::2], flat[1::2], strict=True))
        self.tables_footprint += _footprint_of(flat[1::2])


def _footprint_of(entries: Iterable[bytes | None]) -> int:
    return sum(len(entry) + TABLE_ENTRY_BYTES for entry in entries if entry is not None)


# --- The object

# The methods of ready-made classes whose answers the replicas read.
_RATE_LIMITER_RESIZE: Final = "resize"
_CLAIM_TAKE: Final = "take"

_OUTCOME_UNKNOWN: Final = Refused("outcome_unknown", "the call may have happened, once: the group is being upgraded")


ARGUMENT_BYTES_MIN: Final = 256
"""Smaller arguments of a waiting call are not counted: the quota of waiting calls allows for them."""

COPIES: Final = 2
"""How often a state, and the arguments of a waiting call, count in the footprint: a worker has them too."""


class Ran(NamedTuple):
    """The results of methods that a leader's worker has run. Ignored below machine version 3."""

    object: int
    """The number of the object."""
    after: tuple[int, ...]
    """The id of the state that it starts from."""
    name: tuple[int, int, int]
    """The id of the resulting state. Ids are unique."""
    calls: tuple[bytes, ...]
    """Clients' frames that are logged only here. They are applied first, whether the rest takes effect or not."""
    steps: tuple[tuple[int, Key, Any], ...]
    """For each call: its `CallOutcome`, its key, and a value that depends on the outcome."""
    change: bytes
    """A packed `Change` of the state, or a part of one. It is empty if nothing has changed."""
    part: int
    """A large change is split over several entries; this is the index."""
    is_whole: bool
    """Whether this is the last part."""
    now_ms: int
    """The steady time that the methods have seen, in milliseconds."""
    due_ms: Any
    """A `Due`: when the next `@at` methods are due, by each of the two clocks."""
    listens: bool
    """Whether the class has a `@left` method, which must be called when a caller's session ends."""
    last_error: str
    """The last error that had no caller to be reported to."""


class _Row(IntEnum):
    """The type of a snapshot row. Rows of machine version 2 begin with a string instead."""

    IMAGE = 0
    ENTRIES = 1
    PART = 2
    EVENT = 3
    TAKER = 4
    RATES = 5
    PIN = 6


def key_of(waiter: Waiter) -> Key:
    """Returns the key that identifies the waiter's call in messages to and from workers."""
    return waiter.session, waiter.call_slot, waiter.number


def is_at_guard(waiter: Waiter) -> bool:
    """Whether a worker has seen the call, and found that it must wait at a guard.

    The payload is then (method, arguments). Before, it is (method, arguments, may_wait). Snapshots and
    workers get payloads as they are, so the length is part of their formats.
    """
    return len(waiter.payload) == 2


def only_reads(waiter: Waiter) -> bool:
    """Whether the waiter calls or follows a `@reads` method."""
    return waiter.operation.reads or waiter.operation.name == FOLLOW


def _method_of(waiter: Waiter) -> str:
    method, *_ = waiter.payload
    return without_version(str(method))


class _MethodCalls(WaitQueue):
    """The calls that wait for a worker or at a guard. Their arguments count in the footprint of the object."""

    __slots__ = ("_sizes",)

    def __init__(self, owner: Replicated) -> None:
        super().__init__(owner)
        self._sizes: dict[Waiter, int] = {}

    def park(self, waiter: Waiter) -> None:
        super().park(waiter)
        self.count(waiter)

    def unpark(self) -> Waiter | None:
        waiter = super().unpark()
        if waiter in self._sizes:
            self.owner.add_footprint(-self._sizes.pop(waiter))
        return waiter

    def remove(self, waiter: Waiter) -> None:
        super().remove(waiter)
        if waiter in self._sizes:
            self.owner.add_footprint(-self._sizes.pop(waiter))

    def count(self, waiter: Waiter) -> None:
        """Counts the waiter's present arguments, unless they are small."""
        size = len(waiter.payload[1])
        if size >= ARGUMENT_BYTES_MIN or waiter in self._sizes:
            size = COPIES * size if size >= ARGUMENT_BYTES_MIN else 0
            self.owner.add_footprint(size - self._sizes.get(waiter, 0))
            self._sizes[waiter] = size


class UserObject(Replicated):
    """An instance of a user's class.

    Its `arguments` are the name of the class and the encoded constructor arguments. In an `Attach`, the version and
    digest of the client's class follow; they are checked, but not stored in snapshots.
    """

    kind = "Object"
    parameters = (str, bytes)
    footprint = 8000  # with its instance in a worker, and the leader's record of that

    def __init__(self, machine: Services, *arguments: Any) -> None:
        if tuple(map(type, arguments)) not in {(str, bytes), (str, bytes, int, str)}:
            raise Refused("type", "an object of a user's class is made of the name of that and its arguments")
        self.class_name: str
        # `_wanted_class` is the client's version and digest, which `created` checks. A snapshot leaves it empty.
        self.class_name, self._encoded_arguments, *self._wanted_class = arguments
        super().__init__(machine, self.class_name, self._encoded_arguments)
        self.state: tuple[int, ...] = ()
        """The id of the current state, which `pickled` holds. A `Ran` must name it in `after`."""
        self.pickled = PickledState()
        self.written_by = (0, "")
        """The version and digest of the class that wrote the state."""
        self.pinned_to: Writer | None = None
        """The former class that goes on running the object, if any: see `machine/attachments.py`."""
        self.is_fresh = True
        """Whether the state equals that of a new object."""
        self.callers: dict[int, None] = {}
        """The sessions whose end must be reported to the class's `@left` methods."""
        self.missed: list[int] = []
        """The sessions that have ended, and for which the `@left` methods have yet to run."""
        self.due_ms: Due = None
        """When the next `@at` method is due."""
        self.last_error = ""
        """The last error that had no caller to be reported to."""
        self.rates: tuple[Rate, ...] = ()
        """For a rate limiter, the limits that it was given after it was made. The last one is in force."""
        self.taker = NO_TAKER
        """For a claim, who has taken it last."""
        self.waiting = _MethodCalls(self)
        self.watchers: dict[Waiter, None] = {}
        """The `follow` calls that wait without a log entry. Only the leader has any: see
        `replica/class_runner_records.py`.
        """
        self.journal = LegacyJournal(self)
        self._change_parts: list[bytes] = []
        """The parts of a large change that have been logged so far."""
        self._image_pieces: list[bytes] = []
        """The pieces of the image, while a snapshot is loaded."""

    # --- admitting clients

    def admit(self, arguments: tuple[Any, ...]) -> bool:
        """Checks the client's class, and compares the constructor arguments. A rate limiter may adopt a new limit."""
        match arguments:
            case self.class_name, None:  # the client only wants to call `made_of`
                return self.machine.limits.machine_version >= EQUAL_ARGUMENTS_SINCE
            case class_name, encoded_arguments, version, digest if class_name == self.class_name:
                check_class(self.machine.classes, self.require_definition(), version, digest)
                if encoded_arguments != self._encoded_arguments and self._is_resizable:
                    return self._admit_rate(encoded_arguments, at_once=digest == TAKES_OVER)
        return arguments[: len(self.parameters)] == self.arguments

    def differs_in_limit(self, arguments: tuple[object, ...]) -> bool:
        """Accepts `dthreading resize`, which attaches with the class name alone. `admit` handles programs' limits."""
        return self.class_name == RATE_LIMITER and arguments == (RATE_LIMITER,)

    @property
    def _is_resizable(self) -> bool:
        return self.class_name == RATE_LIMITER and self.machine.limits.machine_version >= REVISED_SINCE

    def _admit_rate(self, encoded_arguments: bytes, *, at_once: bool) -> bool:
        """Returns whether a program may use the limiter with those arguments.

        Below OWN_OPTIONS_SINCE, a new limit is put in force if no other program is attached or `at_once` is set.
        """
        rate = rate_in_arguments(encoded_arguments)
        if rate is None:
            return False
        if self.machine.limits.machine_version >= OWN_OPTIONS_SINCE:
            return True  # `given_changed` applies it
        if rate in self.rates or rate == rate_in_arguments(self._encoded_arguments):
            return True
        if self.attached and not at_once:
            return False
        self._take_over(encoded_arguments)
        return True

    def _take_over(self, encoded_arguments: bytes) -> None:
        """Gives a rate limiter these arguments, which must be a valid rate, as if it had been made with them."""
        rate = rate_in_arguments(encoded_arguments)
        assert rate is not None
        self.machine.touch(self)
        self.arguments = (RATE_LIMITER, encoded_arguments)
        self._encoded_arguments = encoded_arguments
        self.rates = (rate,)
        self.invalidate_worker()

    def arguments_to_record(self, handle: int, arguments: tuple[Any, ...] | None) -> GivenValues:
        if self.class_name != RATE_LIMITER:
            return ()
        match arguments:
            case None:
                return given_rate(self.rates[-1] if self.rates else rate_in_arguments(self._encoded_arguments))
            case _, bytes(encoded_arguments), *_:
                return given_rate(rate_in_arguments(encoded_arguments))
        return ()

    def given_changed(self, added: GivenValues) -> None:
        if added:
            self._follow_programs(added)

    def _follow_programs(self, added: GivenValues) -> None:
        if (rate := note_rate(self, self.rates, added)) is not None:
            self._take_over(encode_rate(rate))

    def created(self) -> None:
        if self._wanted_class:
            version, digest = self._wanted_class
            former = self.machine.classes.former.get(self.class_key, {}).get((version, digest))
            if former is not None and former.writer == (version, digest) and self._may_be_pinned:
                self.pin(former.writer)
            check_class(self.machine.classes, self.require_definition(), *self._wanted_class)

    @property
    def _may_be_pinned(self) -> bool:
        return self.require_definition().is_interactive and self.machine.limits.machine_version >= OWN_CLASSES_SINCE

    def pin(self, writer: Writer) -> None:
        """Makes the class of this version and digest run the object, even if it is no longer the present class."""
        self.pinned_to = None if writer == self.machine.classes.definitions[self.class_key].writer else writer

    @property
    def definition(self) -> Definition | None:
        """The user's class that is to run the object, or None if the group has none."""
        classes = self.machine.classes
        pinned = classes.former.get(self.class_key, {}).get(self.pinned_to) if self.pinned_to else None
        return pinned or classes.find(*self.class_key)

    @property
    def class_key(self) -> tuple[str, str]:
        """The namespace and the name of the object's class."""
        return self.namespace, self.class_name

    @property
    def short_class_name(self) -> str:
        """The name of the object's class, without the module."""
        _, _, name = self.class_name.rpartition(".")
        return name

    @property
    def is_election(self) -> bool:
        """Whether the object's class is `Election`, or is built on that."""
        definition = self.machine.classes.find(*self.class_key, ready=True)
        return definition is not None and definition.is_election

    @property
    def is_leaderless(self) -> bool:
        """Whether the object is an election that is known to have no leader. A leader would be among the `callers`."""
        if self.fault is not None or not self.is_election:
            return False
        return not self.callers or names_no_leader(self.pickled.image)

    def require_definition(self) -> Definition:
        """Returns the object's class, or raises Refused if the group has no class of that name."""
        definition = self.machine.classes.find(*self.class_key, ready=not self.journal.is_recording)
        if self.pinned_to is not None:
            definition = self.definition
        if definition is None:
            raise Refused("class_mismatch", refusal_texts.UNKNOWN_CLASS.format(name=self.class_name))
        return definition

    def former_writer(self) -> Definition | None:
        """The former class that has written the state, if the present one has not and the group has kept it."""
        present = self.definition
        if not self.pickled.image or present is None or present.writer == self.written_by:
            return None
        return self.machine.classes.former.get(self.class_key, {}).get(self.written_by)

    @property
    def has_failed_to_load(self) -> bool:
        """Whether the present class has tried in vain to take over the state. A success changes `written_by`."""
        present = self.definition
        return bool(self.last_error) and present is not None and present.writer != self.written_by

    @property
    def may_stay_with_served_class(self) -> bool:
        """Whether a served class could run the object, since no later version has written its state."""
        present = self.definition
        served = self.machine.classes.served_by(present) if present else {}
        stored_version, _ = self.written_by
        return any(version >= stored_version or not self.pickled.image for version in served)

    def class_changed(self) -> None:
        """Called when the object's class has been added, replaced or removed."""
        self.pinned_to = None
        if self.machine.limits.machine_version >= FORMER_CLASSES_SINCE:
            self.last_error = ""  # it was an error of the former class
        self.invalidate_worker()

    # --- operations

    @operation(takes=True)
    def call(self, call: Caller, method: str, arguments: bytes, waits: bool = True) -> Parked:
        """Queues a call of `method` for the worker.

        The answer is the encoded result, or True if the method has returned the object itself. For an exception it is
        (class, details, module, line). It is False if a guard does not hold and `waits` is false.
        """
        self.require_definition()
        if self.journal.is_recording:
            self.journal.add_time()
            key = (call.session, call.call_slot, call.number)
            is_read = False
            self.journal.add(Tag.CALL, key, method, arguments, waits, is_read)
            self._listen_to(call.session)
        return self._park(call, method, arguments, may_wait=waits)

    @operation(reads=True)
    def look(self, call: Caller, method: str, arguments: bytes) -> Parked:
        """As `call`, for a method marked `@reads`. The leader's own clients need no log entry for it."""
        self.require_definition()
        return self._park(call, method, arguments, may_wait=True)

    @operation(takes=True)
    def follow(self, call: Caller, method: str, arguments: bytes, seen: bytes) -> Parked:
        """As `look`, but it waits until the result has another digest than `seen`."""
        self.require_definition()
        if len(seen) != DIGEST_BYTES:
            raise Refused("value", f"a digest has {DIGEST_BYTES} bytes")
        return self._park(call, FOLLOW_PREFIX + method, seen + arguments, may_wait=True)

    def _park(self, call: Caller, method: str, arguments: bytes, *, may_wait: bool) -> Parked:
        call.park(self.waiting, (method, arguments, may_wait))
        waiter = next(reversed(self.waiting))  # the call that was just parked
        self.machine.notify_worker(self, Tag.CALL, waiter)
        return PARKED

    @operation(reads=True)
    def is_made(self, call: Caller) -> bool:
        """Answers whether the object has been called since it was made or reset."""
        return bool(self.pickled.image or self.journal.rows or self.journal.events)

    @operation(reads=True)
    def machine_version(self, call: Caller) -> int:
        """Answers the group's machine version. Only stored logs still hold calls of this operation."""
        return self.machine.limits.machine_version

    @operation(reads=True)
    def can_spend(self, call: Caller) -> bool:
        """Answers True. A group that is too old for amounts in a rate limiter lacks this operation, and so refuses it.

        A client calls it before it first spends an amount: see `dthreading/objects/rate_limiter.py`.
        """
        return True

    @operation(reads=True)
    def made_of(self, call: Caller) -> bytes:
        """Answers the encoded constructor arguments. A client that has equal ones then attaches with these."""
        encoded: bytes = self._encoded_arguments
        return encoded

    @operation
    def reset(self, call: Caller) -> None:
        """Returns the object to its initial state. Waiters keep waiting."""
        check_caller(self.machine.classes, self.require_definition(), None)
        self.discard_state()

    @operation
    def reset_as(self, call: Caller, version: int) -> None:
        """As `reset`, for a program whose class has `serves`."""
        check_caller(self.machine.classes, self.require_definition(), version)
        self.discard_state()

    def discard_state(self) -> None:
        """Discards the state, so that the next worker makes the object anew."""
        self._note_discarded()
        if self.journal.is_recording or self.journal.events:  # the reset must be replayed after the earlier events
            self.journal.add(Tag.RESET)
        else:
            self.add_footprint(-COPIES * self.pickled.footprint)
            self.pickled = PickledState()
            self.is_fresh = True
            self.journal.clear()
            self.due_ms = None
            self.last_error = ""
            self.rates = self.seen_limits = ()
            self.has_own_limits = False
            self._follow_programs(())
        self.invalidate_worker()

    def _note_discarded(self) -> None:
        if not self.is_fresh:  # it may be an election, whose count of terms is lost
            self.machine.discarded.add(self.namespace, self.name)

    def invalidate_worker(self) -> None:
        """Invalidates the worker's copy: the object was reset or dropped, or its class has changed."""
        if not self.journal.is_recording:
            self.state = (self.machine.applied,)  # a new id, so that no `Ran` of the old copy `fits`
        self.machine.notify_worker(self, Tag.DROP, None)

    def report_gone(self, watcher: Waiter) -> None:
        """Tells the leader that nobody waits for the answer to an unlogged watcher any more."""
        self.machine.notify_worker(self, Tag.GONE, key_of(watcher))

    def report_quarantine(self) -> None:
        """Has the leader unload the object, so that its unlogged watchers are refused."""
        if self.watchers:
            self.machine.notify_worker(self, Tag.DROP, None)

    # --- the worker's input and results

    def for_worker(self) -> Stored:
        """Returns a copy of all that a worker needs to load the object."""
        definition = self.require_definition()
        rate = tuple(self.rates[-1]) if self.rates else ()
        pickled = self.pickled.copy()
        writer = self.former_writer()
        served = dict.fromkeys(definition.options.serves, b"")
        served |= {version: old.data for version, old in self.machine.classes.served_by(definition).items()}
        return Stored(
            name=self.name,
            program=definition.data,
            version=definition.version,
            made_of=self._encoded_arguments,
            written_by=self.written_by,
            image=pickled.image,
            tables=pickled.tables,
            rows=self.journal.rows,
            journal=[*self.journal.events],
            waiting=[
                (key_of(waiter), payload_with_rate(self, waiter.session, waiter.payload)) for waiter in self.waiting
            ],
            rate=rate,
            machine_version=self.machine.limits.machine_version,
            writer=writer.data if writer else b"",
            served=sorted(served.items(), reverse=True),
        )

    def fits(self, ran: Ran) -> bool:
        """Whether the entry may be applied.

        It must start from the current state, every call that it has run must still be waiting, and every ended session
        that it has handled must still be in `missed`.
        """
        if ran.after != self.state:
            return False
        for outcome, key, _ in ran.steps:
            if outcome == CallOutcome.UNCALLED:
                leaver = leaver_of(key)
                if leaver is not None and leaver not in self.missed:
                    return False
            elif outcome != CallOutcome.WAITS and self.waiting.find(*key) is None:
                return False
        return True

    def apply(self, ran: Ran) -> None:
        """Applies an entry that `fits`. Nothing but the state's id changes before the last part has arrived."""
        self.state = ran.name
        self._change_parts[ran.part :] = [ran.change]  # a first part replaces those of an unfinished change
        if not ran.is_whole:
            return
        change = b"".join(self._change_parts)
        self._change_parts = []
        if change:
            self._apply_change(Change(*unpack(change)))
        self.due_ms = ran.due_ms
        self.last_error = ran.last_error
        for outcome, key, value in ran.steps:
            if outcome == CallOutcome.UNCALLED:
                if (leaver := leaver_of(key)) is not None:
                    self.missed.remove(leaver)
            elif (waiter := self.waiting.find(*key)) is not None:
                if ran.listens and not only_reads(waiter):
                    self._listen_to(waiter.session)
                self._apply_step(waiter, outcome, value)

    def _apply_change(self, change: Change) -> None:
        footprint_before = self.pickled.footprint
        self.pickled.apply(change)
        self.add_footprint(COPIES * (self.pickled.footprint - footprint_before))
        # In earlier machine versions, no method can make a changed object fresh again.
        may_be_fresh = self.is_fresh or self.machine.limits.machine_version >= REVISED_SINCE
        self.written_by = change.written_by
        self.is_fresh = may_be_fresh and change.is_as_made
        self.journal.clear()

    def _apply_step(self, waiter: Waiter, outcome: int, value: Any) -> None:
        """Answers or refuses one call, or leaves it waiting at a guard. `CallOutcome` describes `value`."""
        if outcome == CallOutcome.WAITS:
            method, arguments, *_ = waiter.payload
            self._wait_at_guard(waiter, (method, arguments))
        elif outcome == CallOutcome.SENT_ON:
            self._wait_at_guard(waiter, value)
        elif outcome == CallOutcome.REFUSED:
            waiter.leave()
            waiter.refuse(Refused(*value))
        else:
            self._answer(waiter, value)

    def _wait_at_guard(self, waiter: Waiter, payload: tuple[str, bytes]) -> None:
        """Leaves the call waiting at a guard. `payload` is the method and the arguments to run once that holds."""
        was_at_guard = is_at_guard(waiter)
        waiter.amend(payload)
        self.waiting.count(waiter)
        if not was_at_guard:  # waiters at guards queue in the order in which the worker saw them
            waiter.leave()
            self.waiting.park(waiter)
            self.machine.tell_parked(waiter)

    def _answer(self, waiter: Waiter, answer: object) -> None:
        waiter.leave()
        if self._is_resizable and _method_of(waiter) == _RATE_LIMITER_RESIZE:
            self._note_rate(answer)
        elif self.class_name == CLAIM and _method_of(waiter) == _CLAIM_TAKE and is_taken(answer):
            self.taker = ClaimTaker.of(self.machine, waiter.session)
        waiter.answer(answer)

    def _note_rate(self, answer: object) -> None:
        """Records the limit that `RateLimiter.resize` has answered."""
        rate = rate_in_answer(answer)
        if rate is not None:
            self.rates = with_seen(self.rates, rate)
            self.has_own_limits = False

    def _listen_to(self, session: int) -> None:
        """Arranges for `session_ended` to be called when the session ends."""
        if session not in self.callers:
            self.callers[session] = None
            self.machine.add_holder(session, self)

    # --- for `LegacyJournal`

    def calls_at_guards(self) -> list[tuple[object, ...]]:
        """The key, method and arguments of each call that waits at a guard."""
        return [(key_of(waiter), *waiter.payload) for waiter in self.waiting if is_at_guard(waiter)]

    def on_tick(self) -> None:
        """Called when a `Tick` is applied, since an `@at` method may be due."""
        self.journal.add_time()

    # --- other hooks of `Replicated`

    def reports_parked(self, waiter: Waiter) -> bool:
        """Reports only a wait at a guard. Otherwise a call could time out at the worker although its guard holds."""
        return is_at_guard(waiter)

    def withdrawn(self, waiter: Waiter) -> None:
        self.abandoned(waiter, self.waiting)
        waiter.leave()
        if self.journal.events:  # the call may be in the journal, and still be replayed
            waiter.refuse(_OUTCOME_UNKNOWN)
        else:
            waiter.answer(False)

    def abandoned(self, waiter: Waiter, queue: WaitQueue | None) -> None:
        if self.journal.is_recording:
            self.journal.add(Tag.GONE, key_of(waiter))
        elif self.journal.events:
            self.journal.events.append((Tag.GONE, key_of(waiter)))
            self.invalidate_worker()  # its copy of the journal lacks this event
        self.machine.notify_worker(self, Tag.GONE, key_of(waiter))

    def session_ended(self, session: int) -> None:
        del self.callers[session]
        if self.journal.is_recording:
            self.journal.add(Tag.LEFT, session)
        else:
            self.missed.append(session)
            self.machine.notify_worker(self, Tag.LEFT, session)

    def dropped(self) -> None:
        self._note_discarded()
        self.machine.timed.pop(self.number, None)
        self.invalidate_worker()

    def holders(self) -> Iterable[int]:
        return tuple(self.callers)

    def shown_holders(self) -> list[ShownHolder]:
        """Returns the leader of an election. The replicas do not know what another class holds for its callers."""
        leader = leader_in(self.pickled.image) if self.is_election else None
        if leader is None or leader not in self.callers:
            return []
        return [{"session": leader}]

    def unlogged_waiters(self) -> Collection[Waiter]:
        return self.watchers

    def is_initial(self) -> bool:
        return self.is_fresh

    def summary(self) -> dict[str, object]:
        version, _ = self.written_by
        shown: dict[str, object] = {"kind": self.short_class_name, "class": self.class_name, "version": version}
        ends_ms, _ = by_clock(self.due_ms)
        if self.class_name == CLAIM and ends_ms is not None:  # the timer of a claim is its expiry
            shown |= self.taker.summary(until_ms=self.machine.clock.to_wall_ms(ends_ms))
        if self.last_error:
            shown["trouble"] = self.last_error
        return shown

    def title(self, waiter: Waiter) -> str:
        if waiter.operation.name == FOLLOW:
            method = without_marks(without_version(_method_of(waiter).removeprefix(FOLLOW_PREFIX)))
            return f"follow({self.short_class_name}.{method})"
        return f"{self.short_class_name}.{without_marks(_method_of(waiter))}"

    # --- snapshots

    def dump(self) -> tuple[object, ...]:
        version, digest = self.written_by
        callers = tuple(self.callers)
        missed = tuple(self.missed)
        rates = map(tuple, self.rates)
        return (version, self.is_fresh, callers, self.due_ms, self.last_error, missed, digest, self.state, *rates)

    def load(self, state: tuple[Any, ...]) -> None:
        version, self.is_fresh, callers, self.due_ms, self.last_error, missed, *rest = state
        digest = ""
        if len(rest) >= 2:  # machine version 2 has stored no further fields
            digest, self.state, *rates = rest
            self.rates = tuple([Rate(*rate) for rate in rates])
        self.written_by = (version, digest)
        self.callers = dict.fromkeys(callers)
        self.missed = [*missed]

    def dump_rows(self) -> Iterable[object]:
        pickled = self.pickled.copy()
        image = ((_Row.IMAGE, piece) for piece in pickled.image_pieces())
        tables = ((_Row.ENTRIES, *row) for row in pickled.table_rows())
        parts = [(_Row.PART, part) for part in self._change_parts]
        events = ((_Row.EVENT, *event) for event in self.journal.events.copy())
        taker = [(_Row.TAKER, self.taker.label)] if self.taker.is_saved else []
        rates = [(_Row.RATES, self.has_own_limits, self.seen_limits)] if self.seen_limits else []
        pin = [(_Row.PIN, *self.pinned_to)] if self.pinned_to else []
        return chain(self.journal.rows, image, tables, parts, events, taker, rates, pin)

    def load_row(self, row: Any) -> None:
        match row:
            case _Row.IMAGE, piece:
                self._image_pieces.append(piece)
            case _Row.ENTRIES, *table_row:
                self.pickled.load_table_row(table_row)
            case _Row.PART, part:
                self._change_parts.append(part)
            case _Row.PIN, version, digest:
                self.pinned_to = version, digest
            case _Row.TAKER, label:
                self.taker = ClaimTaker(label, is_saved=True)
            case _Row.RATES, has_own_limits, seen:
                self.has_own_limits, self.seen_limits = has_own_limits, seen
            case _Row.EVENT, *event:
                self.journal.load_event(*event)
            case _:  # a row of machine version 2
                self.journal.rows.append(row)

    def restored(self) -> None:
        self.pickled.image = b"".join(self._image_pieces)
        self._image_pieces = []
        self.add_footprint(COPIES * self.pickled.footprint)
        self.journal.restored()
