# SPDX-License-Identifier: Apache-2.0
"""Returns the very objects that a process has put into an unnamed queue, until another process takes an item.

A threaded program relies on that: its worker writes a result into the job, or tests `item is STOP`. So the process
keeps each object that it puts, which we call the *original*. The group stores a copy as for any queue, so nothing
changes for other processes, or when this one is killed.

The process must recognise its original when a get receives that copy. The bytes alone would not do: three empty forms
are encoded alike, and lanes, delays and retries can deliver them in any order. So each copy is sent with a unique
number in front of it (see `wire.values.numbered`), and the process looks the original up by the number that comes back.

Once another process has taken an item, the originals of such items would pile up. So the process asks the group for
the queue's latest takers, and drops all originals for good if one of them is another process. It asks regularly while
it has originals. It also asks before it hands out an original that has changed since its put, so that the result does
not depend on the moment of the last question. An unchanged original is as good as its copy.

An *unnamed* queue is one that is shared without a `name=`, as at the top level of a module.
"""

import weakref
from contextlib import suppress
from itertools import count
from typing import Any, Final, Protocol
lazy from collections.abc import Iterable, Sequence

from dthreading._client.process.interpreter import InternalLock
from dthreading._client.session.calls import PEEK, Answer, PendingCall, Request, Target
from dthreading._client.transport import runtime
from dthreading._client.transport.life_cycle import new_wake
from dthreading._system.os_calls import urandom
from dthreading.errors import DThreadingError, GroupUnreachable
from dthreading.wire.kinds.queue_rules import QueueOptions
from dthreading.wire.values import encode_item, number_of, numbered

ASK_EVERY_S: Final = 0.5
"""How often a process with originals asks for the latest takers. A producer has freed them after twice this time."""

FINGERPRINT_BYTES_MAX: Final = 256
"""A longer encoded item is remembered by its size and its hash, so that the process need not keep its bytes."""

_WITHOUT_IDENTITY: Final = frozenset({type(None), bool, int, float})
"""The types that need no original. Strings do need one, since some programs use a string as a sentinel."""
_IMMUTABLE: Final = _WITHOUT_IDENTITY | {str, bytes}
"""An item of such a type cannot change after its put, and nor can a tuple of them. So it needs no fingerprint."""


def _fingerprint(body: bytes) -> bytes | tuple[int, int]:
    """Returns a short value that changes whenever the encoded item does."""
    return body if len(body) <= FINGERPRINT_BYTES_MAX else (len(body), hash(body))


class Original:
    """An object that this process has put, with the data that is needed to recognise its copy."""

    __slots__ = ("failures", "fingerprint", "id", "is_stored", "item", "number")

    def __init__(self, item: object, body: bytes, number: int, item_id: bytes) -> None:
        self.item = item
        self.number = number
        self.id = item_id
        """The id with which the item was put; empty for none."""
        is_immutable = _IMMUTABLE.issuperset(map(type, item if type(item) is tuple else (item,)))
        self.fingerprint = None if is_immutable else _fingerprint(body)
        self.is_stored = False
        """Whether the put has succeeded. Until then, the putter may be waiting for room."""
        self.failures = 0
        """How many `with task()` blocks have sent the item back."""

    def is_unchanged(self) -> bool:
        """Returns whether the object is still encoded as it was at its put."""
        try:
            return self.fingerprint is None or _fingerprint(encode_item(self.item)) == self.fingerprint
        except Exception:  # noqa: BLE001 - it has gained a part that cannot be pickled, or another thread is changing it
            return False


class Originals:
    """The originals of one queue in one process."""

    def __init__(self, target: Target) -> None:
        self.is_disabled = False
        """Whether another process has taken an item. From then on, every get returns copies."""
        self._numbers = count(int.from_bytes(urandom(7)))
        """The numbers for new originals. They begin at random, so that no other process uses the same ones."""
        self._target = target
        self._client = weakref.proxy(runtime.client(target.group))
        self._queued: dict[int, Original] = {}
        """The originals that are in the queue or on their way there, by their numbers."""
        self._discarded: dict[int, Original] = {}
        """The originals that were just cleared, replaced or cancelled. A get may have received one a moment earlier."""
        self._has_just_discarded = False
        """Whether `_discarded` has grown since the last periodic check. If so, the next check does not empty it."""
        self._by_id: dict[bytes, Original] = {}
        """The stored originals that have an id."""
        self._own_sessions: set[int] = set()
        """The sessions that this process has had. Any other taker is another process."""
        self._asks_at_each_get = runtime.is_in_process()
        """True for the group of `testing.local`, whose clients have no background thread that could ask."""
        self._is_watching = False
        self._ask_at = 0.0
        self._pending_call: PendingCall | None = None
        """The call that asks the group for the latest takers, while its answer is outstanding."""
        self._updating = InternalLock()

    # --- puts

    def make(self, item: object, body: bytes, item_id: bytes = b"") -> Original | None:
        """Returns the original for an item that is about to be put, or None if the item needs none."""
        if self.is_disabled or type(item) in _WITHOUT_IDENTITY:
            return None
        return Original(item, body, next(self._numbers), item_id)

    def begin_put(self, originals: Iterable[Original]) -> None:
        """Keeps the originals of a put before it is sent, since a getter may have them before the putter's answer."""
        with self._updating:
            if self.is_disabled:
                return
            for original in originals:
                self._queued[original.number] = original
            self._start_watching()

    def end_put(self, originals: dict[int, Original], stored: int, item_id: bytes) -> None:
        """Notes that the first `stored` items of a put are in the queue, and drops the originals of the others.

        `originals` has them by their positions in the put. `item_id` is the id of a single item, which has replaced any
        waiting item with that id.
        """
        with self._updating:
            if stored and (replaced := self._by_id.get(item_id)) is not None and replaced is not originals.get(0):
                self.discard([replaced])
            for position, original in originals.items():
                if position >= stored:
                    self._queued.pop(original.number, None)
                elif original.number in self._queued:  # otherwise a get has received it already
                    original.is_stored = True
                    if item_id:
                        self._by_id[item_id] = original

    def waiting(self, item_id: bytes) -> Original | None:
        """Returns the original of the waiting or delayed item with that id."""
        return self._by_id.get(item_id)

    def stored(self) -> list[Original]:
        """Returns the originals that are in the queue now."""
        with self._updating:
            return [original for original in self._queued.values() if original.is_stored]

    def discard(self, originals: list[Original]) -> None:
        """Notes that the items of these originals were removed from the queue, unless a get has received them."""
        with self._updating:
            for original in originals:
                if self._remove(original.number) is not None:
                    self._discarded[original.number] = original
                    self._has_just_discarded = True

    def _remove(self, number: int) -> Original | None:
        original = self._queued.pop(number, None)
        if original is not None and original.id and self._by_id.get(original.id) is original:
            del self._by_id[original.id]
        return original

    # --- gets

    async def claim(self, caller: Any, bodies: list[bytes], session: int, claimed: dict[int, Original]) -> None:
        """Moves the originals of items that a get has received in that session to `claimed`, by their positions.

        `caller` is the get's `calls.QueueCaller`.
        """
        with self._updating:
            self._own_sessions.add(session)
            for position, number in enumerate(map(number_of, bodies)):
                if number is not None and (original := self._remove(number) or self._discarded.pop(number, None)):
                    claimed[position] = original
        if claimed and (self._asks_at_each_get or not all(map(Original.is_unchanged, claimed.values()))):
            with suppress(DThreadingError):  # the caller has its items, whatever has become of the group
                self._note_takers(await caller.call("latest_takers", (), PEEK))
            if self.is_disabled:
                claimed.clear()

    def restore(self, originals: Sequence[Original], *, has_failed: bool = False) -> None:
        """Takes back the originals of items that return to the queue. One that moves to `failed` is a copy there."""
        max_deliveries = QueueOptions(*self._target.arguments).max_deliveries
        with self._updating:
            if self.is_disabled:
                return
            for original in originals:
                original.failures += has_failed
                if max_deliveries and original.failures >= max_deliveries:
                    continue
                if original.id and self._by_id.setdefault(original.id, original) is not original:
                    continue  # a newer item has replaced it
                original.is_stored = True
                self._queued[original.number] = original
            self._start_watching()

    # --- other takers

    def _note_takers(self, answer: Answer) -> None:
        """Stops returning originals if the group's answer names a taker in another process."""
        with self._updating:
            self._own_sessions.add(answer.session)
            if not self._own_sessions.issuperset(answer.value):
                self.is_disabled = True
                self._drop_all()

    def _drop_all(self) -> None:
        self._queued, self._discarded, self._by_id = {}, {}, {}

    def _start_watching(self) -> None:
        if not (self._is_watching or self._asks_at_each_get):
            self._is_watching = True
            self._ask_at = self._client.clock() + ASK_EVERY_S
            self._client.add_periodic_task(self._watch)

    def _watch(self, now: float) -> float | None:
        """Calls `_ask_again` at intervals, and returns the time for its own next call, or None to stop.

        It runs in the client's background thread, which must not wait for an answer, or for another thread.
        """
        if now < self._ask_at:
            return self._ask_at
        self._ask_at = now + ASK_EVERY_S
        for is_acquired in map(self._updating.acquire, (False,)):
            if is_acquired:
                try:
                    if not self._ask_again():
                        self._is_watching = False
                        return None
                finally:
                    self._updating.release()
        return self._ask_at

    def _ask_again(self) -> bool:
        """Reads the answer to the previous call if it has come, and asks again. Returns whether originals are left."""
        if not self._has_just_discarded:
            self._discarded = {}
        self._has_just_discarded = False
        if (pending_call := self._pending_call) is not None and not pending_call.completed:
            return True
        self._pending_call = None
        try:
            if pending_call is not None and (answer := self._client.collect(pending_call)) is not None:
                self._note_takers(answer)
            if self._queued:
                request = Request(self._target, "latest_takers", (), PEEK)
                self._pending_call = self._client.start_call(request, new_wake(), is_awaited=False)
        except GroupUnreachable:
            pass
        except Exception:  # noqa: BLE001 - as when the queue was deleted
            self._drop_all()
        return bool(self._queued or self._discarded)


class PutProgress(Protocol):
    """The part of `calls.Progress` that is needed here. That module imports this one."""

    put: int


class TrackedPut:
    """A context manager around a put. It registers the originals first, and drops those whose items were not put."""

    __slots__ = ("_by_position", "_id", "_originals", "_progress", "bodies")

    def __init__(
        self,
        originals: Originals,
        items: Sequence[Any],
        bodies: Sequence[bytes],
        progress: PutProgress | None = None,
        item_id: bytes = b"",
    ) -> None:
        self._id = item_id
        self._originals = originals
        self._progress = progress
        self.bodies = list(bodies)
        """The encoded items to send. Those that have originals carry their numbers."""
        self._by_position: dict[int, Original] = {}
        """The originals of this put, by their positions in it."""
        for position in range(0 if progress is None else progress.put, len(items)):
            if (original := originals.make(items[position], bodies[position], item_id)) is not None:
                self._by_position[position] = original
                self.bodies[position] = numbered(bodies[position], original.number)

    def __enter__(self) -> list[bytes]:
        if self._by_position:
            self._originals.begin_put(self._by_position.values())
        return self.bodies

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        # If it is unknown whether an item was put, its original goes, since no get might ever come for it.
        if self._progress is not None:
            stored = self._progress.put
        else:
            stored = len(self.bodies) if kind is None else 0
        self._originals.end_put(self._by_position, stored, self._id)
