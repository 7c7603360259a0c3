# SPDX-License-Identifier: Apache-2.0
"""The users' classes that a group has, by namespace and name: one version of each."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from dthreading.errors import ProtocolError
from dthreading.wire.classes.program import PROGRAM_BYTES_MAX, READY, Program

__all__ = ["CLASSES_MAX", "Catalogue", "Definition", "other_constants"]

CLASSES_MAX: Final = 10_000
"""The most classes of one group. Each is some 20 KB in every snapshot."""

REFUSALS_MAX: Final = 8
"""The most refusals that are remembered until their senders ask."""


class Definition:
    """One class at one version."""

    def __init__(self, namespace: str, version: int, data: bytes) -> None:
        program = Program.decode(data)
        self.namespace = namespace
        self.name = program.name
        self.version = version
        self.data = data
        self.digest = program.digest if program.parts else ""
        """Empty for a ready-made class, which matches any digest."""
        self.environment = program.origin.environment
        self.identity = self.digest, version, self.environment
        """Defining a class again with the same identity changes nothing."""
        self.has_timers = b"\xa2at" in data
        """Whether the name `at` occurs in the program."""


class Catalogue:
    def __init__(self) -> None:
        self.definitions: dict[tuple[str, str], Definition] = {}
        self.refusals: dict[tuple[str, int, bytes], str] = {}
        """Why the latest definitions were refused, for their senders. Not part of the state."""

    def find(self, namespace: str, name: str, *, ready: bool = False) -> Definition | None:
        """The class of that name. `ready`: include the ready-made classes, which every namespace has."""
        if ready and name.startswith(f"{READY}."):
            return _ready_made(name)
        return self.definitions.get((namespace, name))

    def define(self, namespace: str, version: int, data: bytes, *, replaces: bool) -> None:
        """Adds or replaces the class. If it is refused, `refusals` has the reason.

        Args:
            namespace: who may use it.
            version: above that of the present one, if there is one.
            data: the program.
            replaces: whether it may replace different code with the same version.

        """
        why = self._define(namespace, version, data, replaces=replaces)
        if why:
            self.refusals[namespace, version, data] = why
            if len(self.refusals) > REFUSALS_MAX:
                del self.refusals[next(iter(self.refusals))]

    def _define(self, namespace: str, version: int, data: bytes, *, replaces: bool) -> str:
        if len(data) > PROGRAM_BYTES_MAX:
            return f"a class of {len(data)} bytes; PROGRAM_BYTES_MAX = {PROGRAM_BYTES_MAX} are the most"
        try:
            new = Definition(namespace, version, data)
        except ProtocolError as error:
            return str(error)
        known = self.find(namespace, new.name)
        if known is None and len(self.definitions) >= CLASSES_MAX:
            return f"the group has {CLASSES_MAX} classes (CLASSES_MAX)"
        if known is not None and (why := _refusal_reason(known, new, replaces=replaces)):
            return why
        if known is None or known.identity != new.identity:
            self.definitions[namespace, new.name] = new
        return ""

    def dump(self) -> list[tuple[Any, ...]]:
        return [(one.namespace, one.version, one.data) for one in self.definitions.values()]

    def load(self, namespace: str, version: int, data: bytes) -> None:
        """Loads one of `dump`."""
        definition = Definition(namespace, version, data)
        self.definitions[namespace, definition.name] = definition


@lru_cache(32)
def _ready_made(name: str) -> Definition:
    return Definition("", 1, Program(name, ()).encode())


def other_constants(old: Definition, new: Definition) -> str:
    """The names of the constants that differ, if the two are the same code otherwise; else ""."""
    before, after = Program.decode(old.data), Program.decode(new.data)
    return " and ".join(before.other_constants(after)) if before.has_code_of(after) else ""


def _refusal_reason(known: Definition, new: Definition, *, replaces: bool) -> str:
    if known.version > new.version:
        return f"the group has version {known.version} of {known.name}, and this is version {new.version}"
    if known.version == new.version and known.digest != new.digest and not replaces:
        return (
            f"the group has another text of version {known.version} of {known.name}: a changed class has a higher"
            f" version, as in @replicated(version={known.version + 1})"
        )
    return ""
