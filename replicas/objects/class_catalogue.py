# SPDX-License-Identifier: Apache-2.0
"""The catalogue of the users' classes that a group has. It has one current version for each namespace and name.

A class arrives as a `Program`, which holds its code and constants. The *ready-made* classes, such as `RateLimiter`,
come with the library, so their programs have only a name.

A *former* class has been replaced, and is kept for the programs or the state that it has left behind. It is stored as
an ordinary class of a reserved namespace, so that the logs and snapshots of any machine version can hold it.
"""

import re
from functools import lru_cache
from typing import Final

from dthreading.wire.classes.program import ELECTION, READY, Program

CLASSES_MAX: Final = 10_000
"""The most classes of one group. Each is some 20 KB in every snapshot."""

_PACKED_AT: Final = b"\xa2at"
"""The name of the decorator `@at`, as msgpack encodes it."""

_FORMER_NAMESPACE: Final = re.compile(r"former:([1-9][0-9]{0,9}):([0-9a-f]{16}):(.*)", re.DOTALL)

type ClassKey = tuple[str, str]
"""The namespace and the name of a class."""

type Writer = tuple[int, str]
"""The version and the digest of a class, by which a state names the class that wrote it."""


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
        self.key: ClassKey = namespace, program.name
        self.writer: Writer = version, self.digest
        self.options = program.options
        self.environment = program.origin.environment
        self.identity = self.digest, version, self.environment
        """Defining a class again with the same identity changes nothing."""
        self.is_interactive = program.name.startswith("__main__.")
        """Whether the class was typed into a notebook or an interpreter. The class of a script is named after its file.
        """
        self.is_election = program.defines(ELECTION)
        self.has_timers = _PACKED_AT in data
        """Whether the class may have an `@at` method. Only `LegacyJournal` asks, and a false positive merely makes it
        record more ticks.
        """


type FormerClasses = dict[Writer, Definition]
"""The former versions of one class, the oldest first. One may stand in for a writer that was not kept."""


class Catalogue:
    """The definitions of all namespaces."""

    def __init__(self) -> None:
        self.definitions: dict[ClassKey, Definition] = {}
        """The classes, including those of reserved namespaces."""
        self.former: dict[ClassKey, FormerClasses] = {}
        """An index of the classes in reserved namespaces, by their original keys."""

    def find(self, namespace: str, name: str, *, ready: bool = False) -> Definition | None:
        """Returns the class with this name, or None. With `ready`, the ready-made classes are found too."""
        if ready and name.startswith(f"{READY}."):
            return _ready_made(name)
        return self.definitions.get((namespace, name))

    def served_by(self, present: Definition) -> dict[int, Definition]:
        """Returns the former classes whose programs `present` serves, by version. Of several texts, the last counts."""
        former = self.former.get(present.key, {})
        replaced = (old for writer, old in former.items() if writer == old.writer)
        return {old.version: old for old in replaced if old.version in present.options.serves}

    def why_refused(self, new: Definition, *, replaces: bool) -> str | None:
        """Returns why `new` may not be added, if so. `replaces` allows different code with the same version."""
        old = self.definitions.get(new.key)
        if old is not None:
            return _refusal_reason(old, new, replaces=replaces)
        if len(self.definitions) >= CLASSES_MAX:
            return f"the group has {CLASSES_MAX} classes (CLASSES_MAX)"
        return None

    def add(self, definition: Definition) -> None:
        """Adds or replaces a class."""
        self.definitions[definition.key] = definition
        if reserved := _FORMER_NAMESPACE.fullmatch(definition.namespace):
            version, digest, namespace = reserved.groups()
            self.former.setdefault((namespace, definition.name), {})[int(version), digest] = definition

    def remove(self, namespace: str, name: str) -> None:
        """Removes a class, if it is there."""
        removed = self.definitions.pop((namespace, name), None)
        if removed is not None and (reserved := _FORMER_NAMESPACE.fullmatch(namespace)):
            version, digest, original = reserved.groups()
            del self.former[original, name][int(version), digest]
            if not self.former[original, name]:
                del self.former[original, name]

    def dump(self) -> list[tuple[str, int, bytes]]:
        """Returns the arguments of `load` for each class."""
        return [(definition.namespace, definition.version, definition.data) for definition in self.definitions.values()]

    def load(self, namespace: str, version: int, data: bytes) -> None:
        """Restores a class from an element of `dump`."""
        self.add(Definition(namespace, version, data))


def former_namespace(namespace: str, writer: Writer) -> str:
    """Returns the reserved namespace in which a former class of `namespace` is stored."""
    version, digest = writer
    return f"former:{version}:{digest}:{namespace}"


def is_reserved(namespace: str) -> bool:
    """Returns whether the namespace is a result of `former_namespace`."""
    return _FORMER_NAMESPACE.fullmatch(namespace) is not None


@lru_cache(maxsize=32)  # bounded, since clients choose the names
def _ready_made(name: str) -> Definition:
    """Returns the definition of a ready-made class. It is cached, since every call of such an object looks it up."""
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
        why = f"the group has version {old.version} of {old.name}, and this is version {new.version}"
        if new.version in old.options.serves:  # never before FORMER_CLASSES_SINCE
            why += f", which it serves as that was last added: any other text needs version={old.version + 1}"
        return why
    if old.version == new.version and old.digest != new.digest and not replaces:
        return (
            f"the group has another text of version {old.version} of {old.name}: a changed class has a higher"
            f" version, as in @replicated(version={old.version + 1})"
        )
    return None
