# SPDX-License-Identifier: Apache-2.0
"""The model of the containers: a plain list of entries, searched from the start. It knows no large changes."""

import copy
from dataclasses import dataclass
from itertools import accumulate, dropwhile
from typing import Any

from dthreading.wire.kinds import containers as verbs
from dthreading.wire.kinds.containers import (
    WITHOUT_TTL,
    identity_of,
    pack_numbers,
    pack_strings,
    unpack_numbers,
    unpack_strings,
)
from dthreading.wire.limits import ENTRIES_MAX
from dthreading.wire.messages import Status
from dthreading.wire.values import decode_item, encode_item
from replicas.objects.containers.container import VALUES_BYTES_MAX
from tests.faults.sim.checkers.models.base import WAITS, Caller, Raises, Waiting
from tests.faults.sim.checkers.models.transactions import Steps, Transactional

TICK_US = 250_000
READS = {"size", "entry", "values_at", "rows", "rows_since", "changed", "key_turn", "end_turn"}


@dataclass(eq=False)
class Entry:
    key: bytes
    value: bytes
    serial: int
    assigned: int
    version: int
    ttl_us: int | None = None
    due_us: int | None = None

    def row(self, with_value: bool = True) -> tuple[bytes, bytes, int, int]:
        return self.key, self.value if with_value else b"", self.assigned, self.version


class Dict(Transactional):
    """Entries in the order of insertion. Each change of an entry takes the next version."""

    kind = "Dict"
    reads = ("size",)
    is_sequence = False

    def made(self) -> None:
        self.entries: list[Entry] = []
        self.version = self.first_version = self.reference.slot * 2 * ENTRIES_MAX
        self.had_initial = False
        self.waiting, self.in_line, self.deferred = self.line(), self.line(), self.line()
        self.turns: dict[bytes | None, list[int]] = {}
        """By key, the ticks that are left, and the version with which the turn began."""
        self.rewriter = self.tick_us = 0
        self.is_replaying = False
        self.held_back: list[Caller] = []
        """The calls that the current `Time` entry leaves in `deferred`, although this container is not busy."""
        self.admits(self.arguments)
        self.arguments = ()

    def admits(self, arguments: tuple[Any, ...]) -> bool:
        if arguments:
            self.reference.touched.add(self.key)
            ((batch,),) = arguments
            self.do_update(None, batch, True)
        return True

    def do_entry(self, _: Caller, place: bytes | int, with_value: bool) -> Any:
        found = self._find(place)
        return found and found.row(with_value)

    def do_values_at(self, _: Caller, batch: bytes) -> tuple[bytes | None, ...]:
        self.reference.seen.append("container: many keys were read through the log")
        values = [found and found.value for found in map(self._find, unpack_strings(batch, len(batch)))]
        totals = accumulate(len(value or b"") for value in values)
        return tuple(value for value, total in zip(values, totals, strict=True) if total <= VALUES_BYTES_MAX)

    def do_rows(self, _: Caller, start: int | None, stop: int | None, after: int, with_values: bool) -> Any:
        chosen = self.entries[start:stop]
        page = sorted((entry for entry in chosen if entry.version > after), key=lambda entry: entry.version)
        numbers = [number for entry in page for number in (entry.serial, entry.assigned, entry.version)]
        strings = [string for entry in page for string in entry.row(with_values)[:2]]
        return self.version, pack_numbers(numbers), pack_strings(strings), pack_numbers([e.serial for e in chosen])

    def do_rows_since(self, _: Caller, prefix: bytes, after: int, known: bytes) -> Any:
        chosen = [entry for entry in self.entries if identity_of(entry.key).startswith(prefix)]
        page = sorted((entry for entry in chosen if entry.version > after), key=lambda entry: entry.version)
        numbers = [number for entry in page for number in (entry.serial, entry.assigned, entry.version)]
        strings = [string for entry in page for string in (entry.key, entry.value)]
        remain = bytes(any(entry.serial == serial for entry in self.entries) for serial in unpack_numbers(known))
        return self.version, pack_numbers(numbers), pack_strings(strings), remain

    def do_changed(self, caller: Caller, key: bytes | None, expected: int, thread: int) -> Any:
        return self._version_of(key) != expected or self.park(caller, self.waiting, thread, (key, expected))

    def do_store(self, _: Caller, place: bytes | int, value: bytes, expected: int | None) -> Any:
        found = self._find(place)
        if expected == WITHOUT_TTL and self.reference.machine_version >= 12:
            if found and (found.ttl_us, found.due_us) != (None, None):
                self.reference.seen.append("container: an assignment met a time to live")
                return None, found.row(with_value=False)
            if not value:
                return True, found and found.row(with_value=False)
            expected = None
        is_missing = found is None and (self.is_sequence or isinstance(place, int))
        if is_missing or expected not in {None, self._version_of(place)}:
            self.reference.seen.append("container: a write came too late")
            return False, found and found.row()
        return True, self._set(place, value, is_assignment=expected is None).row(with_value=False)

    def do_update(self, _: Caller | None, batch: bytes, only_first: bool) -> None:
        strings = unpack_strings(batch, len(batch))
        if only_first and self.version != self.first_version:
            return
        self.had_initial |= only_first and bool(strings)
        if self.is_sequence:
            self._splice(slice(len(self.entries), None), strings)
        else:
            for key, value in zip(strings[::2], strings[1::2], strict=True):
                self._set(key, value, is_assignment=True)

    def do_splice(self, _: Caller, start: int | None, stop: int | None, batch: bytes, expected: int | None) -> bool:
        if expected not in {None, self.version}:
            return False
        self._splice(slice(start, stop), unpack_strings(batch, len(batch)))
        return True

    def do_cut(self, _: Caller, start: int | None, stop: int | None) -> None:
        self._splice(slice(start, stop), [])

    def do_remove(self, _: Caller, place: bytes | int, with_value: bool, expected: int | None) -> Any:
        found = self._find(place)
        if found is None or expected not in {None, found.version}:
            return None
        index = self.entries.index(found)
        self._splice(slice(index, index + 1), [])
        return found.row(with_value)

    def do_thin(self, _: Caller, start: int | None, stop: int | None, step: int, expected: int | None) -> bool:
        if expected not in {None, self.version}:
            return False
        self.version += len(self.entries[start:stop:step])
        del self.entries[start:stop:step]
        return True

    def do_revise(self, caller: Caller, batch: bytes, expected: int | None) -> bool:
        if expected not in {None, self.version}:
            return False
        strings = unpack_strings(batch, len(batch))
        for key, value in zip(strings[::2], strings[1::2], strict=True):
            _ = self._set(key, value, is_assignment=True) if value else self.do_remove(caller, key, False, None)
        return True

    do_discard = do_revise

    def do_increment(self, _: Caller, key: bytes, amount: bytes, ttl_us: int | None) -> bytes | None:
        found = self._find(key)
        if found and (found.value[:1] != b"m" or type(decode_item(found.value)) is not int):
            return None
        total = encode_item((decode_item(found.value) if found else 0) + decode_item(amount))
        entry = self._set(key, total, is_assignment=False)
        entry.ttl_us = entry.ttl_us if found else ttl_us
        return total

    # --- transactions

    def is_busy(self) -> bool:
        return bool(self.rewriter)

    def waits_for_busy(self, caller: Caller, arguments: tuple[Any, ...], models: list[Transactional]) -> bool:
        containers = [model for model in models if isinstance(model, Dict)]
        if self.reference.machine_version < 8 or not any(model.is_busy() for model in containers):
            return False
        # With several, the result would depend on the order in which a `Time` entry wakes them: see test_deferrals.py.
        (busy,) = [model for model in containers if model.is_busy()]
        self.saw("it has waited for a container")
        busy._defer(caller, arguments)
        waiting = busy.deferred[-1]
        waiting.further_lines = tuple(model.deferred for model in containers if model is not busy)
        for line in waiting.further_lines:
            line.append(waiting)
        return True

    def stored(self, key: bytes) -> bytes | None:
        found = self._find(key)
        return found and found.value

    def check(self, session: int, steps: Steps) -> None:
        self._copy_after(steps)

    def _copy_after(self, steps: Steps) -> Dict:
        """Return a copy without waiters, on which each write was made as an ordinary call."""
        after = copy.copy(self)
        after.entries = [copy.copy(entry) for entry in self.entries]
        after.waiting, after.turns = [], {}
        nobody: Any = None
        for step in steps:
            match step:
                case verbs.SET, key, None, _:
                    after.do_remove(nobody, key, False, None)
                case verbs.SET, key, value, ttl_us:
                    after.do_store_for(nobody, key, ttl_us, value, None)
                case verbs.INCREMENT, key, amount, ttl_us:
                    if after.do_increment(nobody, key, amount, ttl_us) is None:
                        self.saw("a value was no number")
                        raise Raises("type")
        return after

    def commit(self, caller: Caller, steps: Steps) -> None:
        """Give each key, in a single write, what ordinary calls would have left there."""
        if self.is_sequence:
            self._splice(slice(len(self.entries), None), [value for _, value in steps])
            return
        after, version_before = self._copy_after(steps), self.version
        for key in dict.fromkeys(key for _, key, *_ in steps):
            if (final := after._find(key)) is None:
                self.do_remove(caller, key, False, None)
            else:
                entry = self._set(key, final.value, is_assignment=final.assigned > version_before)
                entry.ttl_us, entry.due_us = final.ttl_us, final.due_us

    # --- expiry

    def do_store_for(self, caller: Caller, key: bytes, ttl_us: int, value: bytes, expected: int | None) -> Any:
        is_stored, row = self.do_store(caller, key, value, expected)
        if is_stored:
            self.do_touch(caller, key, ttl_us)
        return is_stored, row

    def do_touch(self, _: Caller, key: bytes, ttl_us: int | None) -> bool:
        found = self._find(key)
        if found is not None:
            found.ttl_us, found.due_us = ttl_us, None
        return found is not None

    def before_time(self) -> None:
        """A turn for the whole container stays behind a transaction that waits for another container.

        If this entry runs the transaction, that only sets this container's alarm for the next one.
        """
        behind = dropwhile(lambda waiting: waiting.owner is self, self.deferred)
        self.held_back = [waiting.caller for waiting in behind if waiting.caller.operation == "whole_turn"]

    def time_passed(self) -> None:
        now_us = self.reference.now_us
        self.reference.touched.add(self.key)
        for entry in self.entries:
            if entry.ttl_us is not None:
                entry.ttl_us, entry.due_us = None, now_us + entry.ttl_us
        for entry in [entry for entry in self.entries if entry.due_us is not None and entry.due_us <= now_us]:
            self.reference.seen.append("container: an entry has expired")
            self.do_remove(None, entry.key, False, None)  # type: ignore[arg-type]
        if self.tick_us <= now_us:
            for key in [*self.turns] if self.tick_us else ():
                self.turns[key][0] -= 1
                if not self.turns[key][0]:
                    self.reference.seen.append("container: a turn has timed out")
                    self._pass_on(key)
            self.tick_us = now_us + TICK_US if self.turns else 0
        self.is_replaying = True
        for waiting in [*self.deferred]:
            is_next = waiting.owner is self and waiting.caller not in self.held_back
            if is_next and not self._defers(waiting.caller, waiting.data):
                waiting.leave()
                self.replay([waiting])
        self.is_replaying = False

    # --- turns

    def do_key_turn(self, caller: Caller, key: bytes, thread: int) -> Any:
        if identity_of(key) in self.turns:
            self.reference.seen.append("container: a change waits for its turn")
            return self.park(caller, self.in_line, thread, identity_of(key))
        self.turns[identity_of(key)] = [3, self._version_of(key)]
        return False, (found := self._find(key)) and found.row()

    def do_whole_turn(self, caller: Caller, for_ms: int, _: int) -> bool:
        self.turns[None], self.rewriter = [for_ms * 1000 // TICK_US + 2, self.version], caller.session
        self.reference.has(caller.session, self)
        return True

    def do_end_turn(self, caller: Caller, key: bytes | None) -> None:
        if key is not None or caller.session == self.rewriter:
            self._pass_on(key and identity_of(key))

    def _pass_on(self, key: bytes | None) -> None:
        if self.turns.pop(key, None) and key is None:
            self.reference.has_not(self.rewriter, self)
            self.rewriter = 0
        elif key is not None and (first := next((one for one in self.in_line if one.data == key), None)):
            first.leave()
            self.told(first, (True, (found := self._find(key)) and found.row()))
            self.turns[key] = [3, self._version_of(key)]

    def _defers(self, caller: Caller, arguments: tuple[Any, ...]) -> bool:
        uses_turn = caller.operation in {"splice", "thin", "revise", "discard"} and arguments[-1] == self.version
        return bool(self.rewriter) and caller.operation not in READS and not uses_turn

    def ended(self, session: int) -> None:
        if session == self.rewriter:
            self._pass_on(None)

    def timed_out(self, waiting: Waiting) -> None:
        if waiting.line is not self.deferred:
            return super().timed_out(waiting)
        waiting.leave()
        return self.refused(waiting, "runtime")

    def _defers_new(self, caller: Caller, arguments: tuple[Any, ...]) -> bool:
        if self.reference.machine_version >= 8:
            if caller.operation == verbs.TRANSACT:
                return False  # `waits_for_busy` decides
            if caller.operation == "whole_turn" and self.deferred:
                return True
        return self._defers(caller, arguments)

    def _defer(self, caller: Caller, arguments: tuple[Any, ...]) -> None:
        self.reference.seen.append("container: a write waits for a rewrite")
        self.reference.said.append((*caller[:3], int(Status.PARKED), None))
        self.park(caller, self.deferred, 0, arguments)

    def call(self, caller: Caller, arguments: tuple[Any, ...]) -> Any:
        if not self.is_replaying and self._defers_new(caller, arguments):
            self._defer(caller, arguments)
            return WAITS
        uses_turn = self.rewriter and caller.operation in {"splice", "revise", "discard"}
        answer = super().call(caller, arguments)
        if uses_turn:
            self._pass_on(None)
        self._wake()
        return answer

    def _wake(self) -> None:
        for key, (_, version) in [*self.turns.items()]:
            if self._version_of(key) != version:
                self._pass_on(key)
        for waiting in [*self.waiting]:
            key, expected = waiting.data
            if self._version_of(key) != expected:
                waiting.leave()
                self.told(waiting, True)

    def _find(self, place: bytes | int) -> Entry | None:
        if isinstance(place, int):
            return self.entries[place] if -len(self.entries) <= place < len(self.entries) else None
        return next((entry for entry in self.entries if identity_of(entry.key) == identity_of(place)), None)

    def _version_of(self, place: bytes | int | None) -> int:
        if place is None:
            return self.version
        found = self._find(place)
        return 0 if found is None else found.version

    def _set(self, place: bytes | int, value: bytes, *, is_assignment: bool) -> Entry:
        self.version += 1
        found = self._find(place)
        if found is None:
            assert isinstance(place, bytes)
            self.entries.append(found := Entry(place, value, self.version, self.version, self.version))
        found.value, found.version = value, self.version
        if is_assignment:
            found.assigned, found.ttl_us, found.due_us = self.version, None, None
        self._wake()
        return found

    def _splice(self, where: slice, values: list[bytes]) -> None:
        self.version += len(self.entries[where])
        versions = range(self.version + 1, self.version + len(values) + 1)
        self.entries[where] = [Entry(n.to_bytes(8), value, n, n, n) for n, value in zip(versions, values, strict=True)]
        self.version += len(values)
        self._wake()

    def initial(self) -> bool:
        return not self.entries and not self.had_initial

    def view(self) -> tuple[Any, ...]:
        return len(self.entries), self.do_rows(None, None, None, 0, True)  # type: ignore[arg-type]

    def shown(self, shown: Any) -> tuple[Any, ...]:
        return shown.size(None), shown.rows(None, None, None, 0, True)


class Namespace(Dict):
    kind = "Namespace"


class Value(Dict):
    kind = "Value"


class Set(Dict):
    kind = "Set"


class List(Dict):
    kind = "List"
    is_sequence = True


class Array(List):
    kind = "Array"
