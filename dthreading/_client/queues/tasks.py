# SPDX-License-Identifier: Apache-2.0
"""The `with queue.task()` blocks of this process.

A *block* takes items when it is entered. If its body succeeds they are done, and otherwise they go back to the queue.
The group knows each block by a token, and so knows exactly which items are meant.

Like a lock, a block *fences* the changes that are made inside it: they fail once its session has ended, because another
worker may have the items by then (see `fencing`). Asyncio tasks that are started inside a block inherit this.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import functools
import os
import weakref
from collections import Counter, deque
from contextlib import suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

from dthreading._client.calls import runtime
from dthreading._client.primitives.threads_only import ThreadsOnly
from dthreading._client.process import pending_writes
from dthreading._client.process.interpreter import Forwarded
from dthreading._client.process.thread_ids import block_owners, new_token
from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.process_records import Record, is_own, outliving, record_of
from dthreading._client.queues.batches import as_item_count
from dthreading._client.queues.items import Timer
from dthreading._client.session.calls import GIVE_BACK
from dthreading.errors import DThreadingError, LockLost
from dthreading.wire.kinds.deliveries import REASON_CHARS_MAX

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from dthreading._client.proxies.proxy import Proxy

__all__ = [
    "FAIL_BLOCK", "BaseTaskBlock", "Block", "TaskBlock", "blocks_of", "entered_blocks", "guarded", "is_inside_block_of",
    "refuse_task_done",
]  # fmt: skip

F = TypeVar("F", bound="Callable[..., object]")

_RECENT_MAX: Final = 16
"""More than the number of queues that a worker usually takes turns on."""

_recent_records: Final[deque[Record]] = deque(maxlen=_RECENT_MAX)
"""Keeps the records of the latest blocks alive, or a loop would make a new record for each block."""

_entered: Final[ContextVar[tuple[Block, ...]]] = ContextVar("dthreading.blocks", default=())
"""The blocks that were entered in this context. Those that have ended are dropped when the next one is entered."""

FAIL_BLOCK: Final = GIVE_BACK._replace(is_ignored=True)
"""The policy of `fail_block`, which sends a block's items back with a reason.

Older groups refuse that operation, so its errors are ignored, and an `end_block` always follows it.
"""


class Block:
    """One `with task()` or `with tasks()` block.

    Args:
        owner: the token of the thread or task that runs it.

    """

    __slots__ = (
        "_process", "count", "guard", "is_open", "owner", "reason", "record", "session", "stays_lost", "token",
    )  # fmt: skip

    def __init__(self, owner: int) -> None:
        self.owner = owner
        self.token = new_token()
        """The number by which the group knows the block."""
        self.session = 0
        """The session that has its items; 0 while it has none from the group."""
        self.count = 0
        """How many items the group has delivered to the block."""
        self.is_open = False
        """Whether its body is running."""
        self.stays_lost = False
        """Whether the block still fences after its end: see `keep_fencing`."""
        self.reason = ""
        """The exception that the body has raised, as text for `peek_failed`."""
        self.guard: object = None
        """A weak reference whose callback ends the block: see `guarded`."""
        self.record: _OpenBlocks | None = None
        """The open blocks of its queue, once the group has delivered items."""
        self._process = os.getpid()

    @property
    def is_inherited(self) -> bool:
        """Whether this process was forked inside the block. Its end then changes nothing: the parent has the items."""
        return self._process != os.getpid()

    def enter(self) -> None:
        """Notes that the caller is now inside the block."""
        self.is_open = True
        _entered.set((*entered_blocks(), self))

    def keep_fencing(self) -> None:
        """Called by the task that ran the block, after the loss of the session has cancelled it.

        That task may make changes again. Tasks that it started inside the block still work on the lost items, so their
        changes go on failing.
        """
        _entered.set(tuple(entered_blocks()))  # drops this block, which has ended, from the caller's context only
        self.stays_lost = True

    def record_delivery(self, queue: Proxy, session: int, count: int) -> None:
        """Records that the group has delivered `count` items to the block, in that session."""
        self.session = session
        self.count += count
        self.record = record_of(_OpenBlocks, queue._proxy_target)
        self.record.add(self)
        _recent_records.append(self.record)

    def forget(self) -> None:
        """Takes the block off the process's record."""
        if self.record is not None:
            self.record.discard(self)

    def prepare_end(self, queue: Proxy) -> None:
        """Unregisters the block before its end is sent. Raises LockLost if its session has ended."""
        self.forget()
        if not runtime.client().holds_are_valid(self.session):
            raise self.loss(queue)

    def loss(self, queue: Proxy) -> LockLost:
        """The error for a block whose session has ended."""
        message = f"the items of this block went back when session {self.session} ended, and will be delivered again"
        return LockLost(f"{queue._proxy_target}: {message}")


def entered_blocks() -> list[Block]:
    """The blocks that the caller is inside."""
    return [block for block in _entered.get() if block.is_open]


def is_inside_block_of(queue: Proxy) -> bool:
    """Whether the caller is inside a block of that shared queue."""
    for block in _entered.get():
        if block.is_open and block.record is record_of(_OpenBlocks, queue._proxy_target):
            return True
    return False


def _oldest_hold() -> fencing.Held | None:
    """Of the blocks that fence the caller, the one with the earliest session."""
    held = None
    for block in _entered.get():
        record = block.record
        if record is None:
            continue
        is_fencing = block.stays_lost or block in record.blocks
        if is_fencing and is_own(block.session):
            candidate = fencing.Held(block.session, f"an item of {record.label}")
            if held is None or candidate < held:
                held = candidate
    return held


fencing.sources.append(_oldest_hold)


def _describe(error: BaseException) -> str:
    """The exception's type and message, shortened, as text that can be sent."""
    text = type(error).__qualname__
    with suppress(Exception):  # its `__str__` is the user's
        message = str(error)[:REASON_CHARS_MAX]
        if message:
            text += f": {message}"
    text = text.encode(errors="backslashreplace").decode()  # escapes surrogates, which msgpack refuses
    if len(text) <= REASON_CHARS_MAX:
        return text
    return text[: REASON_CHARS_MAX - len("...")] + "..."


def guarded(exit_method: F) -> F:
    """Makes a block end even if an interrupt comes before the first statement of this `__exit__` or `__aexit__`.

    The `with` statement looks the exit method up before it enters, and drops it when it is left, in whatever way. Each
    lookup here returns a new object that nothing else refers to, and `Block.guard` is a weak reference to that object.
    If the object dies while the block is open, the reference's callback sends the items back.
    """

    def bind(manager: BaseTaskBlock) -> object:
        method = functools.partial(exit_method, manager)
        manager._exit_method = weakref.ref(method)
        return method

    return cast("F", Forwarded(bind))


class BaseTaskBlock:
    """The base of the context managers that `task()` and `tasks()` return, for threads and for asyncio.

    Args:
        queue: a queue of either kind, local or shared. This class uses only its `_proxy_end_block`.
        max_items: the most items to take. None is for `task()`, which gives a single item instead of a list.
        waits: whether entering waits for an item.
        timeout: the most seconds that it waits.

    """

    _exit_method: Callable[[], object] | None = None
    """A weak reference to the exit method that the `with` statement holds. `guarded` sets it."""
    _was_entered = False
    _block: Block
    """Set by `_begin`."""

    def __init__(self, queue: Any, max_items: int | None, waits: bool, timeout: float | None) -> None:
        if max_items is not None:
            max_items = as_item_count(max_items, "max_items", 1)
        self._queue = queue
        self._max_items = max_items
        self._waits = waits
        self._timeout = timeout

    def _begin(self, owner: int) -> Block:
        """Makes the block for the thread or task with the token `owner`, and sets its guard."""
        if self._was_entered:
            raise RuntimeError("the result of task() can be entered only once; call task() for each item")
        self._was_entered = True
        block = Block(owner)
        self._block = block
        watched = None
        if self._exit_method is not None:
            watched = self._exit_method()
        if watched is None:  # an ExitStack looks the exit method up only at the end
            watched = self
        block.guard = weakref.ref(watched, functools.partial(_end_abandoned, self._queue, block))
        return block

    def _end(self, error_type: type[BaseException] | None, error: BaseException | None) -> Any:
        """Ends the block, given the exception of its body, if any. Ending a block twice does no harm.

        Only after an ordinary exception does the caller wait for the group's answer, so that its handler finds the
        items back in the queue. For that, an asyncio queue returns an awaitable; otherwise the result is None.
        """
        queue = self._queue
        block = self._block
        is_done = error_type is None
        block.is_open = False
        try:
            if pending_writes.sources:  # write them now, while the block still fences changes
                pending_writes.write()
            if error is not None and block.session:
                block.reason = _describe(error)
            needs_answer = error_type is not None and issubclass(error_type, Exception)
            return queue._proxy_end_block(block, is_done=is_done, needs_answer=needs_answer)
        except DThreadingError:  # the session has ended, which has returned the items
            if is_done:
                raise
            return None  # do not hide the body's own exception
        except BaseException:  # an interrupt may have come before the end was sent
            _end_quietly(queue, block, is_done=is_done)
            raise
        finally:
            block.guard = None


def _end_abandoned(queue: object, block: Block, _guard: object) -> None:
    """The callback of `Block.guard`: the `with` statement was left without running its exit method."""
    _end_quietly(queue, block, is_done=False)


def _end_quietly(queue: Any, block: Block, *, is_done: bool) -> None:
    """Ends a block, and ignores the group's errors."""
    block.guard = None
    block.is_open = False
    with suppress(DThreadingError):
        queue._proxy_end_block(block, is_done=is_done, needs_answer=False)


class TaskBlock(BaseTaskBlock, ThreadsOnly):
    """The result of a thread's `task()` or `tasks()`."""

    def __enter__(self) -> Any:
        timer = Timer.of(self._waits, self._timeout)
        block = self._begin(runtime.thread_token())
        try:
            items = self._queue._proxy_get_many(self._max_items or 1, timer, block)
            block.enter()
            if self._max_items is None:
                return items[0]
            return items
        except BaseException as error:
            self._end(type(error), error)
            raise

    @guarded
    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        self._end(kind, error)


def blocks_of(queue: Proxy) -> list[Block]:
    """The open blocks of a shared queue."""
    return list(record_of(_OpenBlocks, queue._proxy_target).blocks)


def refuse_task_done(blocks: Iterable[Block], caller: int) -> None:
    """Raises ValueError if the thread or task with the token `caller` runs one of the blocks.

    This is for a `task_done` whose caller has no item from a plain `get`. It would count the block's item twice.
    """
    if any(block.owner == caller for block in blocks):
        raise ValueError("task_done() called inside `with task()`, whose end marks the item as done")


class _OpenBlocks(Record):
    """The open blocks of one shared queue, for reports of deadlocks and of lost sessions."""

    __slots__ = ("blocks",)

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self.blocks: set[Block] = set()

    def add(self, block: Block) -> None:
        self.blocks.add(block)
        block_owners[block.token] = block.owner
        outliving.add(self)

    def discard(self, block: Block) -> None:
        self.blocks.discard(block)
        block_owners.pop(block.token, None)
        if not self.blocks:
            outliving.discard(self)
            if self.blocks:  # another thread has added one meanwhile
                outliving.add(self)

    def has(self, session: int) -> bool:
        return bool(self.takers(session))

    def takers(self, session: int) -> dict[int, int]:
        counts: Counter[int] = Counter()
        for block in list(self.blocks):  # a copy, since other threads may change the set
            if block.session == session:
                counts[block.owner] += block.count
        return counts

    def forget_all(self) -> None:
        for block in list(self.blocks):
            self.discard(block)
        outliving.discard(self)

    def leave_to_parent(self, forker: int) -> None:  # noqa: ARG002 - a child keeps no thread's blocks
        self.forget_all()
