# SPDX-License-Identifier: Apache-2.0
"""The users' classes that a group has, by namespace and name: one version of each.

A class arrives as a `Program`, which holds its code and constants. The *ready-made* classes, such as `RateLimiter`,
come with the library, so their programs have only a name.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from dthreading.errors import ProtocolError
from dthreading.wire.classes.program import PROGRAM_BYTES_MAX, READY, Program

__all__ = ["CLASSES_MAX", "Catalogue", "Definition", "other_constants"]

CLASSES_MAX: Final = 10_000
"""The most classes of one group. Each is some 20 KB in every snapshot."""

REFUSALS_MAX: Final = 8
"""The most refusals that are remembered until their senders ask."""

_PACKED_AT: Final = b"\xa2at"
"""The name of the decorator `@at`, as msgpack encodes it."""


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
        self.has_timers = _PACKED_AT in data
        """Whether the class may have an `@at` method. Only `LegacyJournal` asks, and a false positive merely makes it
        record more ticks.
        """


class Catalogue:
    """The definitions of all namespaces."""

    def __init__(self) -> None:
        self.definitions: dict[tuple[str, str], Definition] = {}
        """The classes, by namespace and name."""
        self.refusals: dict[tuple[str, int, bytes], str] = {}
        """Why the latest definitions were refused, by the arguments of `define`. The replica that received a definition
        pops the reason to answer its client. Not part of the replicated state.
        """

    def find(self, namespace: str, name: str, *, ready: bool = False) -> Definition | None:
        """Returns the class with this name, or None. With `ready`, the ready-made classes are found too."""
        if ready and name.startswith(f"{READY}."):
            return _ready_made(name)
        return self.definitions.get((namespace, name))

    def define(self, namespace: str, version: int, data: bytes, *, replaces: bool) -> None:
        """Adds or replaces the class. If it is refused, `refusals` has the reason.

        Args:
            namespace: the namespace whose clients may use the class.
            version: the version of the class. It may not be lower than the version that the group has.
            data: the encoded `Program`.
            replaces: whether it may replace different code with the same version.

        """
        reason = self._try_to_define(namespace, version, data, replaces=replaces)
        if reason is not None:
            self.refusals[namespace, version, data] = reason
            if len(self.refusals) > REFUSALS_MAX:
                del self.refusals[next(iter(self.refusals))]

    def _try_to_define(self, namespace: str, version: int, data: bytes, *, replaces: bool) -> str | None:
        """Does the work of `define`. Returns the reason for a refusal, or None on success."""
        if len(data) > PROGRAM_BYTES_MAX:
            return f"a class of {len(data)} bytes; PROGRAM_BYTES_MAX = {PROGRAM_BYTES_MAX} are the most"
        # The leader has checked the depth of the trees, through which the digest recurses.
        try:
            new = Definition(namespace, version, data)
        except ProtocolError as error:
            return str(error)
        old = self.find(namespace, new.name)
        if old is None:
            if len(self.definitions) >= CLASSES_MAX:
                return f"the group has {CLASSES_MAX} classes (CLASSES_MAX)"
        elif old.identity == new.identity:
            return None  # the group has this class already
        elif reason := _refusal_reason(old, new, replaces=replaces):
            return reason
        self.definitions[namespace, new.name] = new
        return None

    def dump(self) -> list[tuple[str, int, bytes]]:
        """The arguments of `load` for each class."""
        return [(definition.namespace, definition.version, definition.data) for definition in self.definitions.values()]

    def load(self, namespace: str, version: int, data: bytes) -> None:
        """Restores a class from an element of `dump`."""
        definition = Definition(namespace, version, data)
        self.definitions[namespace, definition.name] = definition


@lru_cache(maxsize=32)  # bounded, since clients choose the names
def _ready_made(name: str) -> Definition:
    return Definition(namespace="", version=1, data=Program(name, ()).encode())


def other_constants(old: Definition, new: Definition) -> str:
    """Returns the names of the constants that differ, joined for a message; an empty string if the code differs too."""
    before = Program.decode(old.data)
    after = Program.decode(new.data)
    if not before.has_code_of(after):
        return ""
    return " and ".join(before.other_constants(after))


def _refusal_reason(old: Definition, new: Definition, *, replaces: bool) -> str | None:
    """Returns why `new` may not replace `old`, or None if it may."""
    if old.version > new.version:
        return f"the group has version {old.version} of {old.name}, and this is version {new.version}"
    if old.version == new.version and old.digest != new.digest and not replaces:
        return (
            f"the group has another text of version {old.version} of {old.name}: a changed class has a higher"
            f" version, as in @replicated(version={old.version + 1})"
        )
    return None
