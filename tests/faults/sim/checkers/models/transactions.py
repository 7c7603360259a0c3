# SPDX-License-Identifier: Apache-2.0
"""The model of a transaction: if no object is in the way, all steps happen. Otherwise none does."""

from typing import Any

from dthreading.wire.codec import unpack
from dthreading.wire.kinds.containers import DIFFERS, EXPECT, FINISH, OMITTED, SET, UNUSABLE, WAIT_AT
from dthreading.wire.kinds.containers import unpack_step_numbers as unpack_numbers
from tests.faults.sim.checkers.models.base import WAITS, Caller, Model, Raises, Waiting

Steps = list[tuple[Any, ...]]
"""The verbs and arguments of one object's steps, without the expectations."""


class Transactional(Model):
    """A container or a queue."""

    def stored(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if it is missing."""
        raise NotImplementedError

    def check(self, session: int, steps: Steps) -> None:
        """Raise if one of the steps is refused."""
        raise NotImplementedError

    def commit(self, caller: Caller, steps: Steps) -> None:
        """Make the changes."""
        raise NotImplementedError

    def is_busy(self) -> bool:
        """Return whether it defers writes."""
        return False

    def waits_for_busy(self, caller: Caller, arguments: tuple[Any, ...], models: list[Transactional]) -> bool:
        """Park the transaction if this is a container and one of its objects is busy. Return whether it waits."""
        return False

    def line_for(self, session: int, steps: Steps) -> list[Waiting] | None:
        """Return where to wait for room, if the steps need room and there is none."""
        return None

    def do_transact(self, caller: Caller, *arguments: Any) -> Any:
        handles, packed, had_room, blocking, thread = arguments
        models: list[Any] = []
        for index, handle in enumerate(unpack_numbers(handles)):
            try:
                models.append(self.reference.meant(caller.session, handle))
            except Raises:
                return UNUSABLE, index
        if self.waits_for_busy(caller, arguments, models):
            return WAITS
        for index, verb, *operands in unpack(packed):
            if verb not in {EXPECT, FINISH} and (verb, operands[1:2]) != (SET, [None]):
                self.reference.lifetimes.stores(unpack_numbers(handles)[index], models[index])
        if differences := _differences(models, unpack(packed)):
            self.saw("an expectation was not met")
            return DIFFERS, differences
        parts: dict[Transactional, Steps] = {model: [] for model in models}
        for index, verb, *operands in unpack(packed):
            model = models[index]
            if verb != EXPECT and not model.is_busy():
                parts[model].append((verb, *operands))
                model.check(caller.session, parts[model])
        if (line := self.line_for(caller.session, parts[self])) is not None:
            return blocking and self.park(caller, line, thread, arguments)
        for index, (model, steps) in enumerate(parts.items()):
            if model.is_busy():
                self.saw("another container was busy")
                return WAIT_AT, index
            if model.line_for(caller.session, steps) is not None and index not in unpack_numbers(had_room):
                self.saw("another queue was full")
                return WAIT_AT, index
        for model, steps in parts.items():
            model.commit(caller, steps)
        return True

    def saw(self, what: str) -> None:
        """Count a coverage event."""
        self.reference.seen.append(f"transaction: {what}")


def _differences(models: list[Transactional], steps: tuple[Any, ...]) -> tuple[tuple[int, bytes | None], ...]:
    """Return the position and the stored value of each unmet expectation, or only the first key that must not exist."""
    found = []
    for position, (index, verb, *operands) in enumerate(steps):
        if verb == EXPECT and not models[index].is_busy():
            key, expected = operands
            stored = models[index].stored(key)
            if expected is None and stored is not None:
                return ((position, OMITTED),)
            if stored != expected:
                found.append((position, stored))
    return tuple(found)
