# SPDX-License-Identifier: Apache-2.0
"""Lets an unnamed queue hand a process the very objects that it has put, until another process takes an item.

A threaded program relies on that: its worker writes a result into the job, or tests `item is STOP`. So the process
keeps each object that it puts, the *original*, and finds it again by the encoded item that a get receives. The group
stores its copy as for any queue, so nothing changes for other processes, or when this one is killed.

Once another process has taken an item, the originals would pile up, and one could be mistaken for an equal item of
somebody else. So the process asks the group for the queue's latest takers, and drops all originals for good if one of
them is a stranger. It asks regularly while it has originals, and before it hands out one that has changed since its
put: an unchanged original is as good as its copy.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import weakref
from bisect import bisect_left, bisect_right, insort
from collections import deque
from contextlib import AbstractContextManager, nullcontext
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.calls import runtime
from dthreading._client.calls.life_cycle import new_wake
from dthreading._client.process.interpreter import InternalLock
from dthreading._client.session.calls import PEEK, Answer, PendingCall, Request, Target
from dthreading._system.modules.module_names import run_in
from dthreading.errors import DThreadingError, GroupUnreachable
from dthreading.wire.handles import TEMPORARY
from dthreading.wire.kinds.queue_options import QueueOptions
from dthreading.wire.messages import Lifetime
from dthreading.wire.values import encode_item

if TYPE_CHECKING:
    from collections.abc import Sequence

    from dthreading._client.queues.batches import Progress
    from dthreading._client.queues.items import Calls, QueueProxy

__all__ = ["Original", "Originals", "Putting", "clearing", "originals_of", "putting"]

ASK_EVERY_S: Final = 0.5
"""How often a process with originals asks for the latest takers. A producer has freed them after twice this time."""

KEY_BYTES_MAX: Final = 256
"""A longer encoded item is known by its size and its hash, so that the process need not keep it."""

_AUTOMATIC: Final = Lifetime.AUTOMATIC  # looking up a member of an enum is slow
_WITHOUT_IDENTITY: Final = frozenset({type(None), bool, int, float})
"""No program can rely on the identity of a number. Strings are kept, since some programs use one as a sentinel."""
_IMMUTABLE: Final = frozenset({str, bytes})
_NOTHING_TO_DO: Final = nullcontext()
_SENDING: Final[float] = float("inf")
"""The `due` of an original whose put is under way, and which no get has received."""

type _Key = bytes | tuple[int, int]
type _Table = dict[_Key, deque["Original"]]
"""Originals by their encoded items. No deque is empty."""

_due: Final = attrgetter("due")


def _key_of(body: bytes) -> _Key:
    return body if len(body) <= KEY_BYTES_MAX else (len(body), hash(body))


class Original:
    """An object that this process has put."""

    __slots__ = ("due", "failures", "id", "item", "key")

    def __init__(self, item: object, key: _Key, item_id: bytes = b"") -> None:
        self.item = item
        self.id = item_id
        """The id with which it was put; empty for none."""
        self.key = key
        self.due = _SENDING
        """When it became available to getters, or will."""
        self.failures = 0
        """How many `with task()` blocks have sent it back."""

    def is_unchanged(self) -> bool:
        """Whether the object is still encoded as it was at its put."""
        if type(self.item) in _IMMUTABLE:
            return True
        try:
            return _key_of(encode_item(self.item)) == self.key
        except Exception:  # noqa: BLE001 - it has gained a part that cannot be pickled, or another thread is changing it
            return False


class Originals:
    """The originals of one queue in one process."""

    def __init__(self, target: Target) -> None:
        self.is_over = False
        """Whether another process has taken an item, or the group cannot tell."""
        self._target = target
        self._client = weakref.proxy(runtime.client(target.group))
        self._is_stack = target.kind == "LifoQueue"
        self._sending: _Table = {}
        """Those whose put is under way. A getter may have the item before the putter has its answer."""
        self._stored: _Table = {}
        """Those in the queue, in the order in which they become available."""
        self._cleared: _Table = {}
        """Those that were just cleared, replaced or cancelled: a get may have received one a moment earlier."""
        self._by_id: dict[bytes, Original] = {}
        """Those of `_stored` that have an id."""
        self._own_sessions: set[int] = set()
        self._is_watching = False
        self._ask_at = 0.0
        self._question: PendingCall | None = None
        self._updating = InternalLock()

    # --- puts

    def begin_put(self, originals: list[Original]) -> None:
        """Keeps the originals of a put that is about to be sent."""
        with self._updating:
            if self.is_over:
                return
            for original in originals:
                self._sending.setdefault(original.key, deque()).append(original)
            self._start_watching()

    def end_put(self, originals: list[Original], stored: int, delay_us: int, item_id: bytes = b"") -> None:
        """Notes that the first `stored` of these originals are in the queue, and drops the others.

        `item_id` is that of a single item that was put. It has replaced any waiting one with that id.
        """
        due = self._client.clock() + delay_us / 1e6
        with self._updating:
            if item_id and (replaced := self._discard_id(item_id)) is not None and not delay_us:
                due = min(due, replaced.due)
            for index, original in enumerate(originals):
                if original.due is not _SENDING or original.key not in self._sending:
                    continue  # a get has received it already, or all have been dropped
                _remove(self._sending, original)
                if index < stored:
                    original.due = due
                    if item_id:
                        self._by_id[item_id] = original
                    equals = self._stored.setdefault(original.key, deque())
                    if equals and equals[-1].due > due:
                        insort(equals, original, key=_due)
                    else:
                        equals.append(original)

    def waiting(self, item_id: bytes) -> Original | None:
        """The original of the waiting or delayed item with that id."""
        return self._by_id.get(item_id)

    def discard_one(self, original: Original) -> None:
        """Notes that its item was cancelled, unless a get has received it since."""
        with self._updating:
            if self._by_id.get(original.id) is original:
                self._discard_id(original.id)

    def _discard_id(self, item_id: bytes) -> Original | None:
        original = self._by_id.pop(item_id, None)
        if original is not None:
            _remove(self._stored, original)
            self._cleared[original.key] = deque([original])
        return original

    # --- gets

    async def claim(self, calls: Calls, bodies: list[bytes], session: int, claimed: dict[int, Original]) -> None:
        """Moves the originals of items that a get has received in that session to `claimed`, by their positions."""
        with self._updating:
            self._own_sessions.add(session)
            for position, body in enumerate(bodies):
                if (original := self._pop(_key_of(body))) is not None:
                    claimed[position] = original
        if claimed and (runtime.is_in_process() or not all(map(Original.is_unchanged, claimed.values()))):
            try:
                self._note_takers(await calls.call("latest_takers", (), PEEK))
            except DThreadingError:  # the caller has its items, whatever has become of the group
                pass
            except TypeError:  # the group is too old to know the takers
                self._end()
            if self.is_over:
                claimed.clear()

    def _pop(self, key: _Key) -> Original | None:
        """Removes the original that the queue would deliver first, of those with this key.

        That is a stored one, unless all of those are delayed and a put is under way. A cleared one is the last choice.
        """
        now = self._client.clock()
        equals = self._stored.get(key)
        if equals is not None and (equals[0].due <= now or key not in self._sending):
            index = 0
            if self._is_stack:  # the newest that is due, or else the first to become due
                index = -1 if equals[-1].due <= now else max(0, bisect_right(equals, now, key=_due) - 1)
            original = equals[index]
            del equals[index]
            if not equals:
                del self._stored[key]
            if original.id:
                self._by_id.pop(original.id, None)
            return original
        if (equals := self._sending.get(key)) is not None:
            original = equals[0]
            original.due = now
            _remove(self._sending, original)
            return original
        if (equals := self._cleared.get(key)) is not None and equals[0].is_unchanged():
            return _remove(self._cleared, equals[0])
        return None

    def restore(self, originals: Sequence[Original], *, has_failed: bool = False, delay_us: int = 0) -> None:
        """Takes back the originals of items that return to the queue. One that moves to `failed` is a copy there.

        `delay_us` is that of a postponement.
        """
        max_deliveries = QueueOptions(*self._target.arguments).max_deliveries
        returning = []
        for original in reversed(originals):
            original.failures += has_failed
            if not max_deliveries or original.failures < max_deliveries:
                returning.append(original)
        with self._updating:
            if self.is_over:
                return
            for original in returning:
                if original.id and self._by_id.setdefault(original.id, original) is not original:
                    continue  # a newer item has replaced it
                equals = self._stored.setdefault(original.key, deque())
                if self._is_stack or delay_us:
                    original.due = self._client.clock() + delay_us / 1e6
                    insort(equals, original, key=_due)
                else:
                    original.due = min(original.due, equals[0].due) if equals else original.due
                    equals.appendleft(original)
            self._start_watching()

    def stored(self) -> list[Original]:
        """The originals that are in the queue now."""
        with self._updating:
            return [original for equals in self._stored.values() for original in equals]

    def discard(self, originals: list[Original]) -> None:
        """Notes that the queue was cleared while it had these originals, unless a get has received them since."""
        discarded = set(originals)
        with self._updating:
            former, self._stored, self._cleared = self._stored, {}, {}
            for key, equals in former.items():
                for original in equals:
                    table = self._cleared if original in discarded else self._stored
                    table.setdefault(key, deque()).append(original)
            self._by_id = {item_id: each for item_id, each in self._by_id.items() if each not in discarded}
            self._ask_at = self._client.clock() + ASK_EVERY_S

    # --- other takers

    def _note_takers(self, answer: Answer) -> None:
        with self._updating:
            self._own_sessions.add(answer.session)
            if not self._own_sessions.issuperset(answer.value):
                self._end()

    def _end(self) -> None:
        """Lets the queue hand out copies from now on."""
        with self._updating:
            self.is_over = True
            self._drop_all()

    def _drop_all(self) -> None:
        self._sending, self._stored, self._cleared, self._by_id = {}, {}, {}, {}

    def _start_watching(self) -> None:
        if not self._is_watching and not runtime.is_in_process():  # that group is asked at each get
            self._is_watching = True
            self._ask_at = self._client.clock() + ASK_EVERY_S
            self._client.add_periodic_task(self._watch)

    def _watch(self, now: float) -> float | None:
        """A periodic task of the service thread, which must not wait for an answer, or for another thread."""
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
        """Reads the answer to the previous question if it has come, and asks again. False if no original is left."""
        self._cleared = {}
        if (question := self._question) is not None and not question.completed:
            return True
        self._question = None
        try:
            if question is not None and (answer := self._client.collect(question)) is not None:
                self._note_takers(answer)
            if self._sending or self._stored:
                request = Request(self._target, "latest_takers", (), PEEK)
                self._question = self._client.start_call(request, new_wake(), is_awaited=False)
        except GroupUnreachable:
            pass
        except TypeError:  # the group is too old to know the takers
            self._end()
        except Exception:  # noqa: BLE001 - as when the queue was deleted
            self._drop_all()
        return bool(self._sending or self._stored)


def _remove(table: _Table, original: Original) -> Original:
    equals = table[original.key]
    equals.remove(original)
    if not equals:
        del table[original.key]
    return original


_by_service: Final[weakref.WeakKeyDictionary[object, dict[tuple[str, str, str], Originals]]] = (
    weakref.WeakKeyDictionary()
)
"""By the service of a client, and by the queue's address. So a forked child begins without any, as does the next test,
and each process that a thread plays under `testing.local` has its own.
"""


def _was_unnamed(target: Target) -> bool:
    """Whether an unpickled queue is unnamed. Temporary queues, and the named ones of a test run, are AUTOMATIC too."""
    return target.lifetime == _AUTOMATIC and not target.flags & TEMPORARY and not run_in(target.namespace)


def originals_of(queue: QueueProxy) -> Originals | None:
    """The calling process's originals of that queue, or None if it hands out copies."""
    named = queue.named
    is_unnamed = named.attribute or (named.is_for_others and _was_unnamed(queue.target))
    if not is_unnamed or queue.serializer is not None:
        return None
    if not queue.is_resolved:
        if named.origin is not None:  # it was unpickled, and resolving it may have to wait for its group
            return None
        queue.resolve()
    target = queue.target
    service = runtime.client(target.group)._service
    by_address = _by_service.get(service) or _by_service.setdefault(service, {})
    originals = by_address.get(target.address) or by_address.setdefault(target.address, Originals(target))
    return None if originals.is_over else originals


class Putting:
    """`putting`, for a queue that has originals."""

    __slots__ = ("_delay_us", "_id", "_kept", "_originals", "_positions", "_progress")

    def __init__(
        self,
        originals: Originals,
        items: Sequence[Any],
        bodies: Sequence[bytes],
        delay_us: int,
        progress: Progress | None = None,
        item_id: bytes = b"",
    ) -> None:
        self._id = item_id
        self._originals = originals
        self._delay_us = delay_us
        self._progress = progress
        self._kept: list[Original] = []
        """The originals of this put, for those of its items that have an identity."""
        self._positions: list[int] = []
        """Where each of `_kept` stands among all items of the put."""
        for position in range(0 if progress is None else progress.put, len(items)):
            if type(item := items[position]) not in _WITHOUT_IDENTITY:
                self._kept.append(Original(item, _key_of(bodies[position]), item_id))
                self._positions.append(position)

    def __enter__(self) -> None:
        if self._kept:
            self._originals.begin_put(self._kept)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        # If it is unknown whether an item was put, its original goes: it could be taken for a later, equal item.
        if self._progress is None:
            is_put = kind is None
            stored = len(self._kept) if is_put else 0
        else:
            is_put = self._progress.put > 0
            stored = bisect_left(self._positions, self._progress.put)
        self._originals.end_put(self._kept, stored, self._delay_us, self._id if is_put else b"")


def putting(
    queue: QueueProxy,
    items: Sequence[Any],
    bodies: Sequence[bytes],
    delay_us: int,
    progress: Progress | None = None,
    item_id: bytes = b"",
) -> AbstractContextManager[None]:
    """Encloses the put of these items. If there is a `progress`, only those that it has counted are in the queue."""
    originals = originals_of(queue)
    if originals is None:
        return _NOTHING_TO_DO
    return Putting(originals, items, bodies, delay_us, progress, item_id)


class _Clearing:
    """See `clearing`."""

    def __init__(self, originals: Originals) -> None:
        self._originals = originals
        self._stored = originals.stored()

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self._originals.discard(self._stored)


def clearing(queue: QueueProxy) -> AbstractContextManager[None]:
    """Encloses a call that discards the queue's items. Those of putters who wait for room keep their originals."""
    originals = originals_of(queue)
    return _NOTHING_TO_DO if originals is None else _Clearing(originals)
