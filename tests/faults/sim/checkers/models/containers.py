# SPDX-License-Identifier: Apache-2.0
"""The model of the containers: a plain list of entries, searched from the start. It knows no large values."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from dthreading.wire.kinds.containers import identity_of, pack_numbers, pack_strings, unpack_strings
from dthreading.wire.limits import ENTRIES_MAX
from tests.faults.sim.checkers.models.base import Caller, Model


@dataclass(eq=False)
class Entry:
    key: bytes
    value: bytes
    serial: int
    assigned: int
    version: int

    def row(self, with_value: bool = True) -> tuple[bytes, bytes, int, int]:
        return self.key, self.value if with_value else b"", self.assigned, self.version


class Dict(Model):
    """Entries in the order of insertion. Each change of an entry takes the next version."""

    kind = "Dict"
    reads = ("size",)
    is_sequence = False

    def made(self) -> None:
        self.entries: list[Entry] = []
        self.version = self.first_version = self.reference.slot * 2 * ENTRIES_MAX
        self.had_initial = False
        self.waiting = self.line()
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

    def do_rows(self, _: Caller, start: int | None, stop: int | None, after: int, with_values: bool) -> Any:
        chosen = self.entries[start:stop]
        page = sorted((entry for entry in chosen if entry.version > after), key=lambda entry: entry.version)
        numbers = [number for entry in page for number in (entry.serial, entry.assigned, entry.version)]
        strings = [string for entry in page for string in entry.row(with_values)[:2]]
        return self.version, pack_numbers(numbers), pack_strings(strings), pack_numbers([e.serial for e in chosen])

    def do_changed(self, caller: Caller, key: bytes | None, expected: int, thread: int) -> Any:
        return self._version_of(key) != expected or self.park(caller, self.waiting, thread, (key, expected))

    def do_store(self, _: Caller, place: bytes | int, value: bytes, expected: int | None) -> Any:
        found = self._find(place)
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

    def call(self, caller: Caller, arguments: tuple[Any, ...]) -> Any:
        answer = super().call(caller, arguments)
        self._wake()
        return answer

    def _wake(self) -> None:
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
            found.assigned = self.version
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


class List(Dict):
    kind = "List"
    is_sequence = True


class Array(List):
    kind = "Array"
