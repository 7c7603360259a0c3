# SPDX-License-Identifier: Apache-2.0
"""Audit digests: hashes of parts of the state at one slot, which replicas compare to detect divergence.

A *part* is an object, a session, or the head (the global records). Its digest covers its *image*, the records that a
snapshot would hold. Images are read from memory each time, so an audit also detects memory corruption in a part that no
command has touched. The texts of errors are left out, so that replicas of different releases may word them differently.

The leader's `Audit` entry names the parts to compare. Each entry covers the next *piece* of the state, which has a
fixed size, so the cost of an entry does not grow with the state.
"""

import struct
from collections.abc import Callable, Iterator
from hashlib import blake2b
from itertools import islice
from typing import Final

from dthreading._system.advice import escape_controls
from dthreading.wire.codec import pack_state
from dthreading.wire.messages import Status
from replicas.machine.log_commands import Audit
from replicas.machine.sessions import Session
from replicas.machine.snapshot_records import ObjectRecord, RecordType, weight
from replicas.machine.snapshot_writer import Image, image_of_head, image_of_object, image_of_session
from replicas.migration.versions import FREE_TEXTS_SINCE
from replicas.objects.base import Replicated
from replicas.objects.registry import GONE
lazy from replicas.machine.core import Machine

FORM: Final = 3
"""The version of the images. Increase it whenever an image changes its shape within a machine version.

Replicas with different forms are not compared, or the first one to be upgraded would look corrupt.
"""

PIECE: Final = 256
"""How many objects, and how many sessions and handles of sessions, one audit looks at: about a millisecond's work."""

HEAD: Final = 0
"""The key of the head.

Replicas send each other one signed integer as the key of a part: an object's number, or minus a session's id. Both
count from 1, so no keys collide.
"""

_DIGEST_BYTES: Final = 8
_PART: Final = struct.Struct(f">q{_DIGEST_BYTES}s")
"""The key and the digest of one part, as they are sent."""
PART_BYTES: Final = _PART.size

_FAULT_INDEX: Final = 1 + ObjectRecord._fields.index("fault")
"""The place of the fault in an object's first record, which begins with its type."""


type _SessionHandles = tuple[int, tuple[int, ...]]
"""A session's id and some of its handles, as in `Audit.sessions`."""


class AuditDigester:
    """Digests the parts that one audit names. The images are taken at once, and hashed in slices.

    Args:
        machine: has just applied `audit`.

    """

    def __init__(self, machine: Machine, audit: Audit) -> None:
        self.slot = machine.applied
        self.is_whole = len(audit.objects) >= len(machine.registry.numbers)
        """Whether the audit covers all objects."""
        self._session_labels: dict[int, str] = {}
        """The labels of the sessions, by id."""
        self._object_names: dict[int, tuple[str, str, str]] = {}
        """The kind, name and namespace of each object, by number. They are formatted only if a digest differs."""
        self._images: dict[int, Image] = {}
        """The parts that are not hashed yet, by key (see HEAD). Each is an iterator, which `step` can resume."""
        self.weight = 0
        """The `weight` of all records that were hashed so far."""
        self._parts: list[bytes] = []
        """The key and digest of each part that has left `_images`, packed."""
        self._hash = blake2b(digest_size=_DIGEST_BYTES)
        """The hash of the part in progress, which is the first of `_images`."""
        self._take_images(machine, audit)

    def _take_images(self, machine: Machine, audit: Audit) -> None:
        """Takes the image of the head, and of each part of the audit that still exists."""
        self._images[HEAD] = _try_image(_head_image, machine)
        for session_id, handles in audit.sessions:
            session = machine.sessions.get(session_id)
            if session is not None:
                self._images[-session_id] = _try_image(_session_image, machine, session, handles)
                self._session_labels[session_id] = session.label
        for number in audit.objects:
            obj = machine.registry.numbers.get(number)
            if obj is not None:
                self._images[number] = _try_image(_object_image, obj)
                self._object_names[number] = (obj.kind, obj.name, obj.namespace)

    def step(self, budget: int) -> bool:
        """Hashes records until their `weight` reaches `budget`. Returns whether all parts are done."""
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
                raise  # a lack of memory must not look like divergence
            except Exception as error:  # noqa: BLE001 - a corrupt part may be unreadable, and must still be reported
                self._hash.update(_unreadable(error))
            del self._images[key]
            self._parts.append(_PART.pack(key, self._hash.digest()))
            self._hash = blake2b(digest_size=_DIGEST_BYTES)
        return True

    @property
    def parts(self) -> bytes:
        """The packed key and digest of each part that exists, in the audit's order."""
        assert not self._images
        return b"".join(self._parts)

    def name(self, key: int) -> str:
        """Describes that part, for a log message."""
        if key == HEAD:
            return "the counters, the members, or the answers that it has given so far"
        if key < HEAD:
            session = -key
            if label := self._session_labels.get(session):
                return f"session {session} ({escape_controls(label)})"
            return f"session {session}"
        if key not in self._object_names:
            return f"object number {key}"
        kind, name, namespace = self._object_names[key]
        return f"{kind} {name!r} of namespace {namespace!r}"


def digests(parts: bytes) -> dict[int, bytes]:
    """Decodes `AuditDigester.parts`: the digests by key."""
    return dict(_PART.iter_unpack(parts))


def _try_image[*Arguments](take_image: Callable[[*Arguments], Image], *arguments: *Arguments) -> Image:
    """Calls `take_image`. If the part is too corrupt to read, its image is the name of the error."""
    try:
        return take_image(*arguments)
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001 - as in `AuditDigester.step`
        return iter([(_unreadable(error),)])


def _unreadable(error: Exception) -> bytes:
    return b"cannot be read: " + type(error).__name__.encode()


def _head_image(machine: Machine) -> Image:
    """Returns the global records, and the totals that reveal a missing or surplus part."""
    registry = machine.registry
    counts = (len(machine.sessions), len(registry.objects), len(registry.owners))
    return iter([counts, *image_of_head(machine)])


def _object_image(obj: Replicated) -> Image:
    """Returns an object's records. A broken object's rows are omitted, since a snapshot may have restored only some."""
    image = image_of_object(obj, has_rows=not obj.is_untrusted)
    if obj.fault is None or obj.machine.limits.machine_version < FREE_TEXTS_SINCE:
        return image
    return map(_without_error_text, image)


def _is_alive(obj: Replicated) -> bool:
    return obj.fault is not GONE


def _session_image(machine: Machine, session: Session, handles: tuple[int, ...]) -> Image:
    """Returns a session's records with only these handles, its totals, and the counters of its namespaces."""
    owners = machine.registry.owners
    uses = [(name, owners[name].sessions, owners[name].epoch) for name in session.namespaces]
    counts = (len(session.handles), len(session.holdings), *uses)
    image = image_of_session(session, _is_alive, handles)
    if machine.limits.machine_version >= FREE_TEXTS_SINCE:
        image = map(_without_error_text, image)
    return iter([counts, *image])


def _without_error_text(record: tuple[object, ...]) -> tuple[object, ...]:
    """Returns the record with only the code of its error. A refused handle keeps its details (its `Attach`)."""
    match record:
        case (RecordType.CALL_SLOT, index, number, (Status.ERROR, (code, _, _)), *others):
            return (RecordType.CALL_SLOT, index, number, (Status.ERROR, code), *others)
        case (RecordType.HANDLE, handle, obj, (code, _, details)):
            return (RecordType.HANDLE, handle, obj, (code, details))
        case (RecordType.OBJECT, *_) if isinstance(fault := record[_FAULT_INDEX], tuple):
            return (*record[:_FAULT_INDEX], fault[0], *record[_FAULT_INDEX + 1 :])
    return record


class AuditCursor:
    """A leader's position in its round-robin through the whole state."""

    def __init__(self) -> None:
        # What is left of the current pass, or None between passes. Sessions and objects wrap around independently.
        self._sessions: Iterator[_SessionHandles] | None = None
        self._objects: Iterator[int] | None = None

    def next(self, machine: Machine, piece_size: int = PIECE) -> Audit:
        """Advances by one piece, and returns it. `piece_size` is measured like PIECE.

        Parts that ended during this pass are skipped; new ones wait for the next pass.
        """
        return Audit(tuple(self._next_sessions(machine, piece_size)), self._next_objects(machine, piece_size))

    def _next_sessions(self, machine: Machine, piece_size: int) -> Iterator[_SessionHandles]:
        if self._sessions is None:
            self._sessions = _sessions_with_handles(machine)
        size = 0
        for session_id, handles in self._sessions:
            yield session_id, handles
            size += 1 + len(handles)
            if size >= piece_size:
                return
        self._sessions = None

    def _next_objects(self, machine: Machine, piece_size: int) -> tuple[int, ...]:
        live = machine.registry.numbers
        if self._objects is None:
            self._objects = iter(list(live))
        numbers = tuple(islice((number for number in self._objects if number in live), piece_size))
        if len(numbers) < piece_size:
            self._objects = None
        return numbers


def _sessions_with_handles(machine: Machine) -> Iterator[_SessionHandles]:
    """Yields each session with its handles, in several parts if it has more than PIECE of them."""
    for session_id in list(machine.sessions):
        session = machine.sessions.get(session_id)
        if session is not None:
            handles = list(session.handles)
            for first in range(0, max(1, len(handles)), PIECE):  # once even if it has no handles
                yield session_id, tuple(handles[first : first + PIECE])
