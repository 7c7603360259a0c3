# SPDX-License-Identifier: Apache-2.0
"""Writes a snapshot of the state at one slot, in slices, while later commands are applied.

Before a command changes a session or an object that is not written yet, its *image* is taken (copy on write). Images
are written in a fixed order whenever they were taken, so replicas with the same history write the same bytes.

That order is: the global records, the sessions, the objects. The loaders rely on it. `snapshot_records.py` has the
format, and `snapshot_images.py` makes the records.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from dthreading.wire.codec import pack_state, unpack_state
from replicas.machine.faults import (
    Fault,
    Faults,
    ObjectIdentity,
    UnwritableObject,
    as_unusable_state,
    describe_error,
    is_bug,
    raising_when_read,
)
from replicas.machine.sessions import Session
from replicas.machine.snapshot_images import Image, image_of_head, image_of_object, image_of_owners, image_of_session
from replicas.machine.snapshot_records import RecordType, length_prefix, split_records, weight
from replicas.machine.state import MachineState
from replicas.objects.base import Replicated

__all__ = ["SnapshotWriter", "snapshot_parts", "unwritable_objects", "without_secrets"]


PART_BYTES: Final = 1024 * 1024
"""How much `snapshot_parts` encodes at a time."""

_SESSION_FIELDS: Final = 7
"""How many fields follow the type in a session's record: see `image_of_session`."""
_SESSION_PREFIX: Final = pack_state((int(RecordType.SESSION), *range(_SESSION_FIELDS)))[:2]
"""The first two bytes of a session's record: the length of its array, and its type."""


class SnapshotWriter:
    """Writes the current state, in slices.

    Args:
        state: calls `save_session` or `save_object` before each change, until the writer is done.
        omitted: the numbers of objects to leave out. Only `lenient_loader` can read such a snapshot.

    """

    def __init__(self, state: MachineState, omitted: Iterable[int] = ()) -> None:
        self._state = state
        self._sessions = dict(state.sessions)
        self._objects = dict(state.registry.numbers)
        for number in omitted:
            self._objects.pop(number, None)
        self._current: Replicated | None = None
        """The object whose records are being written; None before the first."""
        # Invariant: what is in _unsaved_... has not changed since the snapshot began.
        self._unsaved_sessions = dict(self._sessions)
        self._unsaved_objects = dict(self._objects)
        # The images that are taken, but not written yet.
        self._session_images: dict[int, Image] = {}
        self._object_images: dict[int, Image] = {}
        # Nothing saves the head and the owners before a change, so their records are copied now.
        self._records = self._in_order([*image_of_head(state), *image_of_owners(state.registry.owners)])

    def save_session(self, session: Session) -> None:
        """Takes the session's image, unless it is taken already or the session is newer than the snapshot."""
        if self._unsaved_sessions.pop(session.id, None) is not None:
            self._session_images[session.id] = image_of_session(session, self._was_alive)

    def save_object(self, obj: Replicated) -> None:
        """Takes the object's image, unless it is taken already or the object is newer than the snapshot."""
        if self._unsaved_objects.pop(obj.number, None) is not None:
            try:
                self._object_images[obj.number] = image_of_object(obj)
            except MemoryError:
                raise
            except Exception as error:  # noqa: BLE001
                # An entry may be calling. Other replicas are not writing a snapshot now, so it must not see the error.
                self._object_images[obj.number] = raising_when_read(error)

    def save_all(self) -> None:
        """Takes all remaining images."""
        for session in self._sessions.values():
            self.save_session(session)
        for obj in self._objects.values():
            self.save_object(obj)

    def step(self, budget: int) -> bytes:
        """The next slice, of about `budget` in `weight`; b"" when all is written, which closes the writer.

        `budget` must be positive, since an empty slice means the end.

        Raises:
            UnusableState: a bug keeps the snapshot from being written, which closes the writer too. It is an
                `UnwritableObject` if the bug is in an object.

        """
        try:
            return self._next_slice(budget)
        except Exception as error:
            self.close()
            if self._current is not None and is_bug(error):
                raise UnwritableObject(_fault_of(self._current, error)) from error
            with as_unusable_state("a snapshot of it cannot be written"):
                raise

    def _next_slice(self, budget: int) -> bytes:
        chunks: list[bytes] = []
        size = 0
        while size < budget:
            record = next(self._records, None)
            if record is None:
                break
            body = pack_state(record)
            chunks += (length_prefix(body), body)
            size += weight(record, body)
        if not chunks:
            self.close()
        return b"".join(chunks)

    def close(self) -> None:
        """Finishes or abandons the snapshot."""
        self._state.snapshot_done(self)

    def _was_alive(self, obj: Replicated) -> bool:
        """Whether `obj` existed at the snapshot's slot; it may have been dropped before or since."""
        return obj.number in self._objects

    def _in_order(self, head: list[tuple[object, ...]]) -> Image:
        """Yields all records. The image of a part that has not changed is taken only when its turn comes."""
        yield from head
        for session in self._sessions.values():
            self.save_session(session)
            yield from self._session_images.pop(session.id)
        for obj in self._objects.values():
            self._current = obj
            self.save_object(obj)
            yield from self._object_images.pop(obj.number)
        yield (RecordType.END,)


def _fault_of(obj: Replicated, error: Exception) -> Fault:
    return Fault(ObjectIdentity.of(obj), describe_error(error))


def snapshot_parts(state: MachineState, omitted: Iterable[int] = ()) -> Iterator[bytes]:
    """Yields a snapshot of a state that does not change meanwhile. `omitted` is as for `SnapshotWriter`."""
    writer = SnapshotWriter(state, omitted)
    while part := writer.step(PART_BYTES):
        yield part


def unwritable_objects(state: MachineState) -> Faults:
    """All objects for which a writer would raise `UnwritableObject`. The writer itself stops at the first."""
    faults: Faults = {}
    for obj in state.registry.numbers.values():
        try:
            for record in image_of_object(obj):
                pack_state(record)
        except Exception as error:
            if not is_bug(error):
                raise
            faults[obj.number] = _fault_of(obj, error)
    return faults


def without_secrets(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """The same snapshot without the sessions' nonces, which authenticate them: for files that leave the group."""
    for body in split_records(chunks):
        public = _without_nonce(body) if body.startswith(_SESSION_PREFIX) else body
        yield length_prefix(public) + public


def _without_nonce(session_record: bytes) -> bytes:
    """Replaces the nonce with the session's id, since nonces must differ between sessions."""
    kind, session_id, _nonce, *others = unpack_state(session_record)
    return pack_state((kind, session_id, b"%d" % session_id, *others))
