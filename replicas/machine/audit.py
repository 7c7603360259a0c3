# SPDX-License-Identifier: Apache-2.0
"""Audit digests: hashes of parts of the state at one slot, which replicas compare to detect divergence.

A part is an object, a session, or the head (the global records). Its digest covers the records that a snapshot would
hold, read from memory each time, so it also detects memory corruption in a part that no command has touched. The
leader's `Audit` entry names the parts. It goes through them in pieces of a fixed size, so the cost of an entry does not
grow with their number.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from hashlib import blake2b
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from dthreading.wire.codec import pack_state
from replicas.machine.log_commands import Audit
from replicas.machine.sessions import Session
from replicas.machine.snapshot import Image, image_of_head, image_of_object, image_of_session, weight
from replicas.objects.base import Replicated
from replicas.objects.registry import GONE

if TYPE_CHECKING:
    from replicas.machine.core import Machine

__all__ = ["FORM", "HEAD", "PART_BYTES", "AuditCursor", "AuditDigester", "digests"]

FORM: Final = 3
"""Raised whenever an image changes its shape within a machine version. Replicas with different forms are not compared,
or the first one to be upgraded would look corrupt.
"""

PIECE: Final = 256
"""How many objects, and how many sessions and handles of sessions, one audit looks at: about a millisecond's work."""

HEAD: Final = 0
"""The key of the head. An object's key is its number, a session's is minus its id."""

_DIGEST_BYTES: Final = 8
_PART: Final = struct.Struct(f">q{_DIGEST_BYTES}s")
PART_BYTES: Final = _PART.size


class AuditDigester:
    """Digests the parts that one audit names. The images are taken at once, and hashed in slices.

    Args:
        machine: has just applied `audit`.

    """

    def __init__(self, machine: Machine, audit: Audit) -> None:
        self.slot = machine.applied
        self.is_whole = len(audit.objects) >= len(machine.registry.numbers)
        """Whether the audit covers all objects."""
        self._names: dict[int, tuple[str, ...]] = {}
        self._images: dict[int, Image] = {HEAD: _try_image(_head, machine)}
        for id, handles in audit.sessions:
            session = machine.sessions.get(id)
            if session is not None:
                self._images[-id] = _try_image(_session, machine, session, handles)
                self._names[-id] = (session.label,)
        for number in audit.objects:
            obj = machine.registry.numbers.get(number)
            if obj is not None:
                self._images[number] = _try_image(image_of_object, obj)
                self._names[number] = (obj.kind, obj.name, obj.namespace)
        self.weight = 0
        """Of all that was hashed so far."""
        self._parts: list[bytes] = []
        self._hash = blake2b(digest_size=_DIGEST_BYTES)

    def step(self, budget: int) -> bool:
        """Hashes images of about `budget` in `weight`. True when all are done."""
        until = self.weight + budget
        while self._images:
            key, image = next(iter(self._images.items()))
            try:
                for record in image:
                    body = pack_state(record)
                    self._hash.update(body)
                    self.weight += weight(record, body)
                    if self.weight >= until:
                        return False
            except MemoryError:
                raise
            except Exception as error:  # noqa: BLE001 - a corrupt part may be unreadable, and must still be reported
                self._hash.update(_unreadable(error))
            del self._images[key]
            self._parts.append(_PART.pack(key, self._hash.digest()))
            self._hash = blake2b(digest_size=_DIGEST_BYTES)
        return True

    @property
    def parts(self) -> bytes:
        """The key and digest of each part that exists, in the audit's order."""
        assert not self._images
        return b"".join(self._parts)

    def name(self, key: int) -> str:
        """Describes that part, for a log message."""
        match key, self._names.get(key):
            case _, (kind, name, namespace):
                return f"{kind} {name!r} of namespace {namespace!r}"
            case _, (label,):
                return f"session {-key} ({label})" if label else f"session {-key}"
            case 0, _:
                return "the counters, the members, or the answers that it has given so far"
            case _:
                return f"object number {key}" if key > 0 else f"session {-key}"


def digests(parts: bytes) -> dict[int, bytes]:
    """Decodes `AuditDigester.parts`: the digests by key."""
    return dict(_PART.iter_unpack(parts))


def _try_image(image: Callable[..., Image], *of: Any) -> Image:
    try:
        return image(*of)
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001 - as in `AuditDigester.step`
        return iter([(_unreadable(error),)])


def _unreadable(error: Exception) -> bytes:
    return b"cannot be read: " + type(error).__name__.encode()


def _head(machine: Machine) -> Image:
    registry = machine.registry
    counts = (len(machine.sessions), len(registry.objects), len(registry.owners))
    return iter([counts, *image_of_head(machine)])


def _is_alive(obj: Replicated) -> bool:
    return obj.fault is not GONE


def _session(machine: Machine, session: Session, handles: tuple[int, ...]) -> Image:
    owners = machine.registry.owners
    uses = [(name, owners[name].sessions, owners[name].epoch) for name in session.namespaces]
    counts = (len(session.handles), len(session.holdings), *uses)
    return iter([counts, *image_of_session(session, _is_alive, handles)])


class AuditCursor:
    """A leader's position in its round-robin through the whole state."""

    def __init__(self) -> None:
        self._sessions: Iterator[tuple[int, tuple[int, ...]]] | None = None
        self._objects: Iterator[int] | None = None

    def next(self, machine: Machine, piece: int = PIECE) -> Audit:
        """The next piece. Parts that ended during this pass are skipped; new ones wait for the next pass."""
        return Audit(tuple(self._next_sessions(machine, piece)), self._next_objects(machine, piece))

    def _next_sessions(self, machine: Machine, piece: int) -> Iterator[tuple[int, tuple[int, ...]]]:
        if self._sessions is None:
            self._sessions = _pieces(machine)
        size = 0
        for id, handles in self._sessions:
            yield id, handles
            size += 1 + len(handles)
            if size >= piece:
                return
        self._sessions = None

    def _next_objects(self, machine: Machine, piece: int) -> tuple[int, ...]:
        live = machine.registry.numbers
        if self._objects is None:
            self._objects = iter(list(live))
        numbers = tuple(islice((number for number in self._objects if number in live), piece))
        if len(numbers) < piece:
            self._objects = None
        return numbers


def _pieces(machine: Machine) -> Iterator[tuple[int, tuple[int, ...]]]:
    """Each session with its handles, repeated if it has more than PIECE."""
    for id in list(machine.sessions):
        session = machine.sessions.get(id)
        if session is not None:
            handles = list(session.handles)
            for first in range(0, max(1, len(handles)), PIECE):
                yield id, tuple(handles[first : first + PIECE])
