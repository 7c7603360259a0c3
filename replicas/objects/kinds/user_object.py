# SPDX-License-Identifier: Apache-2.0
"""An object of a user's class in the replicated state: opaque bytes, and the calls that wait.

Methods run in the leader's worker (`replicas/classes`), ahead of the log, and a `Ran` entry carries their results. It
takes effect only if it starts from exactly the current state and all calls that it answers still wait. So every replica
checks the leader's speculation, and a wrong one changes nothing.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import IntEnum
from itertools import chain, islice
from typing import Any, Final, NamedTuple

from dthreading.wire.classes.program import CLAIM, RATE_LIMITER, TAKES_OVER
from replicas.classes.worker_messages import CallOutcome, Change, Key, Stored, Tag, leaver_of, unpack
from replicas.objects.base import PARKED, Caller, Refused, Replicated, Services, Waiter, WaitQueue, operation
from replicas.objects.class_catalogue import Definition, other_constants
from replicas.objects.machine_limits import CLASSES_SINCE, WORKERS_SINCE
from replicas.objects.rate_limits import ACCEPTED_MAX, Rate, rate_in_answer, rate_in_arguments

__all__ = ["Ran", "UserObject", "is_at_guard", "key_of", "refusal_after"]

ROW_BYTES: Final = 64 * 1024
ROW_ENTRIES: Final = 200
"""The size of one snapshot row, small enough to be written between two messages."""

REVISED_SINCE: Final = 4
"""From this version on, an object that is back in its initial state is dropped, a rate limit can be changed, and a
program is refused when another has replaced the constants of its class.
"""

TAKERS_SINCE: Final = 5
"""From this version on, who has taken a Claim is part of the state. Before, a snapshot omits it."""

_NONE: Final = b"\xc0"
"""The encoded answer of a `take` that has failed."""

_UNKNOWN: Final = Refused("outcome_unknown", "the call may have happened, once: the group is being upgraded")


class Ran(NamedTuple):
    """The results of methods that a leader's worker has run. Ignored below machine version 3."""

    object: int
    after: tuple[int, ...]
    """The id of the state that it starts from."""
    name: tuple[int, int, int]
    """The id of the resulting state. Ids are unique."""
    calls: tuple[bytes, ...]
    """Clients' frames that are logged only here. They are applied first, whether the rest takes effect or not."""
    steps: tuple[tuple[int, Key, Any], ...]
    change: bytes
    part: int
    """A large change is split over several entries; this is the index."""
    is_whole: bool
    """Whether this is the last part."""
    now_ms: int
    due_ms: Any
    listens: bool
    last_error: str


class _Row(IntEnum):
    """The type of a snapshot row. Rows of machine version 2 begin with a string instead."""

    IMAGE = 0
    ENTRIES = 1
    PART = 2
    EVENT = 3
    TAKER = 4


def outdated(name: str, version: int, older: int) -> Refused:
    """The error for a program whose version of the class is older than the group's."""
    why = f"the group has version {version} of {name}, and this program version {older}: start it with the newer class"
    return Refused("class_mismatch", why, True)


def refusal_after(old: Definition, new: Definition, machine_version: int) -> Refused | None:
    """The error for the programs that use a class when it is replaced; None if they go on with the new one."""
    if new.version > old.version:
        return outdated(old.name, new.version, old.version)
    if machine_version >= REVISED_SINCE and (names := other_constants(old, new)):
        return Refused("class_mismatch", f"another program has brought {old.name} with another value of {names}")
    return None


def key_of(waiter: Waiter) -> Key:
    return waiter.session, waiter.call_slot, waiter.number


def is_at_guard(waiter: Waiter) -> bool:
    """Whether it waits at a guard, with the payload (method, arguments). Until a worker has seen the call, the payload
    has a third field: whether it may wait.
    """
    return len(waiter.payload) == 2


def _method_of(waiter: Waiter) -> Any:
    method, *_ = waiter.payload
    return method


class UserObject(Replicated):
    """Its arguments are the name of the class and the encoded constructor arguments."""

    kind = "Object"
    parameters = (str, bytes)
    since = CLASSES_SINCE
    tells_parked = False

    def __init__(self, machine: Services, *arguments: Any) -> None:
        if tuple(map(type, arguments)) not in {(str, bytes), (str, bytes, int, str)}:
            raise Refused("type", "an object of a user's class is made of the name of that and its arguments")
        self.class_name, self._made_of, *self._wanted = arguments
        super().__init__(machine, self.class_name, self._made_of)
        self.state: tuple[int, ...] = ()
        """The id of the current state."""
        self.image = b""
        """The instance, pickled. Empty: it is still to be made."""
        self.tables: dict[int, dict[int, bytes]] = {}
        """Entries of its large dicts."""
        self.written_by = (0, "")
        self.is_fresh = True
        """Whether its state is that of a new object."""
        self.rates: tuple[Rate, ...] = ()
        """For a rate limiter, the limits that it was given after it was made. The last one is in force."""
        self.callers: dict[int, None] = {}
        """The sessions whose end must be reported to the class's `@left` methods."""
        self.missed: list[int] = []
        """Those that have ended and are not reported yet."""
        self.due_ms: int | None = None
        self.taker = ""
        """For a Claim, the label of the session that has taken it last."""
        self._saves_taker = False
        self.last_error = ""
        self.waiting = WaitQueue(self)
        self.rows: list[tuple[Any, ...]] = []
        """The instance, as machine version 2 has stored it."""
        self.journal: list[tuple[Any, ...]] = []
        """The calls and events since then, in entries of that version. The first worker replays them."""
        self._journal_program = b""
        self._parts: list[bytes] = []
        self._pieces: list[bytes] = []

    # --- which clients may use it

    def admit(self, arguments: tuple[Any, ...]) -> bool:
        match arguments:
            case self.class_name, made_of, version, digest:  # else it is for another class
                self._check_class(version, digest)
                if made_of != self._made_of and self._is_resizable:
                    return self._admit_rate(made_of, at_once=digest == TAKES_OVER)
        return arguments[:2] == self.arguments

    def differs_in_limit(self, arguments: tuple[Any, ...]) -> bool:
        """Only for `dthreading resize`: `admit` compares the limits of programs."""
        return arguments == self.arguments[:1] == (RATE_LIMITER,)

    @property
    def _is_resizable(self) -> bool:
        return self.class_name == RATE_LIMITER and self.machine.limits.machine_version >= REVISED_SINCE

    def _admit_rate(self, made_of: bytes, *, at_once: bool) -> bool:
        """Whether a program may use the limiter with those arguments. A new limit takes effect if no other program is
        attached, or `at_once`.
        """
        rate = rate_in_arguments(made_of)
        if rate is None:
            return False
        if rate in self.rates or rate == rate_in_arguments(self._made_of):
            return True
        if self.attached and not at_once:
            return False
        self.machine.touch(self)
        self.arguments, self._made_of, self.rates = (RATE_LIMITER, made_of), made_of, (rate,)
        self.superseded()
        return True

    def created(self) -> None:
        if self._wanted:
            self._check_class(*self._wanted)

    @property
    def class_key(self) -> tuple[str, str]:
        """Namespace and name of its class."""
        return self.namespace, self.class_name

    @property
    def short_class_name(self) -> str:
        """The name of its class without the module."""
        return str(self.class_name.rpartition(".")[2])

    @property
    def definition(self) -> Definition:
        """Its class. Raises Refused if the group has none of that name."""
        found = self.machine.classes.find(*self.class_key, ready=not self._is_legacy)
        if found is None:
            raise Refused("class_mismatch", f"the group does not know the class {self.class_name}")
        return found

    def _check_class(self, version: int, digest: str) -> None:
        """Raises Refused unless the client has the same version and code as the group."""
        name, definition = self.class_name, self.definition
        if definition.version > version:
            raise outdated(name, definition.version, version)
        if definition.version < version:
            older = definition.version
            raise Refused("class_mismatch", f"the group has version {older} of {name}, and this program {version}")
        if definition.digest not in {digest, ""}:
            raise Refused(
                "class_mismatch",
                f"the group has another text of version {version} of {name}, so give this one a higher version",
            )

    # --- operations

    @operation(takes=True)
    def call(self, call: Caller, method: str, arguments: bytes, waits: bool = True) -> Any:
        """Answers the method's encoded result; True if that is the object itself; (class, details, module, line) if it
        raised; False if it would have to wait and may not.
        """
        self.definition  # noqa: B018 - raises if the class is unknown
        if self._is_legacy:
            self._add_to_journal(Tag.TIME, self.machine.now_ms)
            self._add_to_journal(Tag.CALL, (call.session, call.call_slot, call.number), method, arguments, waits, False)
            self._listen_to(call.session)
        return self._park(call, (method, arguments, waits))

    @operation(reads=True)
    def look(self, call: Caller, method: str, arguments: bytes) -> Any:
        """The same for a method marked `@reads`. The leader's own clients need no log entry for it."""
        self.definition  # noqa: B018 - raises if the class is unknown
        return self._park(call, (method, arguments, True))

    def _park(self, call: Caller, payload: tuple[Any, ...]) -> Any:
        call.park(self.waiting, payload)
        self.machine.notify_worker(self, Tag.CALL, next(reversed(self.waiting)))
        return PARKED

    @operation(reads=True)
    def is_made(self, call: Caller) -> bool:
        """Whether it has been called since it was made or reset."""
        return bool(self.image or self.rows or self.journal)

    @operation(reads=True, since=REVISED_SINCE)
    def machine_version(self, call: Caller) -> int:
        """Tells a client that the group is recent enough. The embedded group is upgraded in order to answer it."""
        return self.machine.limits.machine_version

    @operation
    def reset(self, call: Caller) -> None:
        """Returns it to its initial state. Waiters keep waiting."""
        self.definition  # noqa: B018 - raises if the class is unknown
        if self._is_legacy or self.journal:
            self._add_to_journal(Tag.RESET)
        else:
            self.image, self.tables, self.rows, self.is_fresh = b"", {}, [], True
            self.due_ms, self.last_error, self.rates = None, "", ()
        self.superseded()

    def superseded(self) -> None:
        """Invalidates the worker's copy: the object was reset or dropped, or its class has changed."""
        if not self._is_legacy:
            self.state = (self.machine.applied,)
        self.machine.notify_worker(self, Tag.DROP, None)

    # --- what a worker is given, and what it has done

    def for_worker(self) -> Stored:
        """All that a worker needs."""
        definition, waiting = self.definition, [(key_of(waiter), waiter.payload) for waiter in self.waiting]
        tables = {number: {**entries} for number, entries in self.tables.items()}
        state = self.written_by, self.image, tables, self.rows, [*self.journal], waiting
        rate = tuple(self.rates[-1]) if self.rates else ()
        return Stored(self.name, definition.data, definition.version, self._made_of, *state, rate)

    def fits(self, ran: Ran) -> bool:
        """Whether that entry takes effect."""
        if ran.after != self.state:
            return False
        for step, key, _ in ran.steps:
            if step == CallOutcome.UNCALLED:
                if (leaver := leaver_of(key)) is not None and leaver not in self.missed:
                    return False
            elif step != CallOutcome.WAITS and self.waiting.find(*key) is None:
                return False
        return True

    def ran(self, ran: Ran) -> None:
        """Applies an entry that `fits`."""
        self.state = ran.name
        self._parts[ran.part :] = [ran.change]
        if not ran.is_whole:
            return
        change, self._parts = b"".join(self._parts), []
        if change:
            self._change(Change(*unpack(change)))
        self.due_ms, self.last_error = ran.due_ms, ran.last_error
        for step, key, value in ran.steps:
            if step == CallOutcome.UNCALLED:
                if (leaver := leaver_of(key)) is not None:
                    self.missed.remove(leaver)
            elif (waiter := self.waiting.find(*key)) is not None:
                if ran.listens and waiter.operation.takes:
                    self._listen_to(waiter.session)
                self._step(waiter, step, value)

    def _change(self, change: Change) -> None:
        if change.hunks:
            pieces: list[bytes | memoryview] = []
            image, at = memoryview(self.image), 0
            for start, end, new in change.hunks:
                pieces += (image[at:start], new)
                at = end
            self.image = b"".join((*pieces, image[at:]))
        for number, changed in change.tables.items():
            if changed is None:
                self.tables.pop(number, None)
                continue
            entries = self.tables.setdefault(number, {})
            for serial, piece in changed.items():
                if piece is None:
                    entries.pop(serial, None)
                else:
                    entries[serial] = piece
        may_be_fresh = self.is_fresh or self.machine.limits.machine_version >= REVISED_SINCE
        self.written_by, self.is_fresh = change.written_by, may_be_fresh and change.is_as_made
        self.rows, self.journal, self._journal_program = [], [], b""

    def _step(self, waiter: Waiter, step: int, value: Any) -> None:
        if step in {CallOutcome.WAITS, CallOutcome.SENT_ON}:
            if not is_at_guard(waiter):  # waiters at guards queue in the order in which the worker saw them
                waiter.leave()
                self.waiting.park(waiter)
                self.machine.tell_parked(waiter)
            waiter.amend(value if step == CallOutcome.SENT_ON else waiter.payload[:2])
            return
        waiter.leave()
        if step == CallOutcome.REFUSED:
            waiter.refuse(Refused(*value))
            return
        if _method_of(waiter) == "resize" and self._is_resizable and (rate := rate_in_answer(value)):
            self.rates = (*[one for one in self.rates if one != rate], rate)[-ACCEPTED_MAX:]
        if self.class_name == CLAIM and _method_of(waiter) == "take" and type(value) is bytes and value != _NONE:
            self.taker = self.machine.label_of(waiter.session)
            self._saves_taker = self.machine.limits.machine_version >= TAKERS_SINCE
        waiter.answer(value)

    def _listen_to(self, session: int) -> None:
        if session not in self.callers:
            self.callers[session] = None
            self.machine.add_holder(session, self)

    # --- entries of machine version 2, whose replicas ran each method themselves

    @property
    def _is_legacy(self) -> bool:
        return self.machine.limits.machine_version < WORKERS_SINCE

    def _add_to_journal(self, *event: Any) -> None:
        if not self.journal:
            self.is_fresh = False
            self.journal += [(Tag.WAITING, key_of(one), *one.payload) for one in self.waiting if is_at_guard(one)]
        definition = self.machine.classes.find(*self.class_key)
        if definition is not None and definition.data != self._journal_program:
            self._journal_program = definition.data
            self.journal.append((Tag.CLASS, definition.version, definition.data))
            if definition.has_timers:
                self.machine.timed[self.number] = self
        self.journal.append(event)

    def on_tick(self) -> None:
        """A `Tick` was applied, so an `@at` method may be due."""
        self._add_to_journal(Tag.TIME, self.machine.now_ms)

    # --- other hooks of `Replicated`

    def withdrawn(self, waiter: Waiter) -> None:
        self.abandoned(waiter, self.waiting)
        waiter.leave()
        if self.journal:
            waiter.refuse(_UNKNOWN)
        else:
            waiter.answer(False)

    def abandoned(self, waiter: Waiter, queue: WaitQueue | None) -> None:
        if self._is_legacy:
            self._add_to_journal(Tag.GONE, key_of(waiter))
        elif self.journal:
            self.journal.append((Tag.GONE, key_of(waiter)))
            self.superseded()
        self.machine.notify_worker(self, Tag.GONE, key_of(waiter))

    def session_ended(self, session: int) -> None:
        del self.callers[session]
        if self._is_legacy:
            self._add_to_journal(Tag.LEFT, session)
        else:
            self.missed.append(session)
            self.machine.notify_worker(self, Tag.LEFT, session)

    def dropped(self) -> None:
        self.machine.timed.pop(self.number, None)
        self.superseded()

    def holders(self) -> Iterable[int]:
        return tuple(self.callers)

    def is_initial(self) -> bool:
        return self.is_fresh

    def summary(self) -> dict[str, Any]:
        version, _ = self.written_by
        shown = {"kind": self.short_class_name, "class": self.class_name, "version": version}
        if self.class_name == CLAIM and self.due_ms is not None:
            shown |= {"taken_by": self.taker[:200], "taken_until": self.due_ms // 1000}
        return {**shown, "trouble": self.last_error} if self.last_error else shown

    def title(self, waiter: Waiter) -> str:
        return f"{self.short_class_name}.{_method_of(waiter)}"

    # --- snapshots

    def dump(self) -> tuple[Any, ...]:
        version, digest = self.written_by
        callers, missed = tuple(self.callers), tuple(self.missed)
        rates = map(tuple, self.rates)
        return (version, self.is_fresh, callers, self.due_ms, self.last_error, missed, digest, self.state, *rates)

    def load(self, state: tuple[Any, ...]) -> None:
        version, self.is_fresh, callers, self.due_ms, self.last_error, missed, *rest = state
        digest, self.state, *rates = rest if len(rest) >= 2 else ("", ())  # machine version 2 has neither
        self.rates = tuple([Rate(*rate) for rate in rates])
        self.written_by, self.callers, self.missed = (version, digest), dict.fromkeys(callers), [*missed]

    def dump_rows(self) -> Iterable[Any]:
        tables = {number: {**entries} for number, entries in self.tables.items()}
        taker = [(_Row.TAKER, self.taker)] if self._saves_taker else []
        return chain(_rows(self.rows, self.image, tables, [*self._parts], [*self.journal]), taker)

    def load_row(self, row: Any) -> None:
        match row:
            case _Row.IMAGE, piece:
                self._pieces.append(piece)
            case _Row.ENTRIES, number, *flat:
                self.tables.setdefault(number, {}).update(zip(flat[::2], flat[1::2], strict=True))
            case _Row.PART, part:
                self._parts.append(part)
            case _Row.TAKER, label:
                self.taker, self._saves_taker = label, True
            case _Row.EVENT, tag, *about:
                self.journal.append((tag, *about))
                if tag == Tag.CLASS:
                    _, self._journal_program = about
            case _:
                self.rows.append(row)

    def restored(self) -> None:
        self.image, self._pieces = b"".join(self._pieces), []
        definition = self.machine.classes.find(*self.class_key)
        if (
            self._is_legacy
            and definition is not None
            and definition.has_timers
            and (self.journal or self.due_ms is not None)
        ):
            self.machine.timed[self.number] = self


def _rows(
    legacy: list[Any], image: bytes, tables: dict[int, dict[int, bytes]], parts: list[bytes], journal: list[Any]
) -> Iterator[tuple[Any, ...]]:
    yield from legacy
    for start in range(0, len(image), ROW_BYTES):
        yield _Row.IMAGE, image[start : start + ROW_BYTES]
    for number, entries in tables.items():
        left = iter(entries.items())
        for _ in range(0, len(entries) or 1, ROW_ENTRIES):
            yield _Row.ENTRIES, number, *[part for entry in islice(left, ROW_ENTRIES) for part in entry]
    for part in parts:
        yield _Row.PART, part
    for event in journal:
        yield _Row.EVENT, *event
