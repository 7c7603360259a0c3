# SPDX-License-Identifier: Apache-2.0
"""The `with task()` blocks of this process. The group knows each by a token, so it knows which items are done.

A block is a hold: it fences the changes that are made in its context, which tasks that it starts inherit.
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
from dthreading._client.primitives.queue_batches import as_item_count
from dthreading._client.primitives.queue_items import Timer
from dthreading._client.primitives.threads_only import ThreadsOnly
from dthreading._client.process import pending_writes
from dthreading._client.process.interpreter import Forwarded
from dthreading._client.process.thread_ids import block_owners, new_token
from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.process_records import Record, is_own, outliving, record_of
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

F = TypeVar("F", bound="Callable[..., Any]")

_recent: Final[deque[Record]] = deque(maxlen=16)
"""Keeps the records of the latest blocks alive, or a loop would make a new record for each block."""

_entered: Final[ContextVar[tuple[Block, ...]]] = ContextVar("dthreading.blocks", default=())
"""The blocks that were entered in this context. Those that have ended are dropped when the next one is entered."""

FAIL_BLOCK: Final = GIVE_BACK._replace(is_ignored=True)
"""A group that is too old refuses it. So an `end_block` follows, which otherwise changes nothing."""


class Block:
    """One `with task()` or `with tasks()` block.

    Args:
        owner: the token of the thread or task that runs it.

    """

    __slots__ = (
        "_process", "_record", "count", "guard", "is_open", "owner", "reason", "session", "stays_lost", "token",
    )  # fmt: skip

    def __init__(self, owner: int) -> None:
        self.owner = owner
        self.token = new_token()
        self.session = 0
        """The session that has its items; 0 while it has none from the group."""
        self.count = 0
        self.is_open = False
        """Whether its body is running."""
        self.stays_lost = False
        """Whether it was cancelled by the loss of its session. The work that it has started stays fenced."""
        self.reason = ""
        """What it has raised."""
        self.guard: object = None
        """A weak reference whose callback ends the block: see `guarded`."""
        self._process = os.getpid()
        self._record: _OpenBlocks | None = None

    @property
    def is_inherited(self) -> bool:
        """Whether this process was forked inside the block. Its end then changes nothing: the parent has the items."""
        return self._process != os.getpid()

    def enter(self) -> None:
        """Begins its body."""
        self.is_open = True
        _entered.set((*entered_blocks(), self))

    def keep_fencing(self) -> None:
        """Called in its own context when it has ended: only the contexts that have inherited it stay fenced."""
        _entered.set(tuple(entered_blocks()))
        self.stays_lost = True

    def took(self, queue: Proxy, session: int, count: int) -> None:
        """Notes that the group has delivered items."""
        self.session = session
        self.count += count
        self._record = record_of(_OpenBlocks, queue._proxy_target)
        self._record.add(self)
        _recent.append(self._record)

    def forget(self) -> None:
        """Takes the block off the process's record."""
        if self._record is not None:
            self._record.discard(self)

    def end_arguments(self, queue: Proxy, *, is_done: bool) -> tuple[Any, ...]:
        """Forgets the block, and returns the arguments of `end_block`. Raises LockLost if its session has ended."""
        self.forget()
        if not runtime.client().holds_are_valid(self.session):
            raise self.loss(queue)
        return self.token, self.session, is_done

    def loss(self, queue: Proxy) -> LockLost:
        """The error for a block whose session has ended."""
        what = f"the items of this block went back when session {self.session} ended, and will be delivered again"
        return LockLost(f"{queue._proxy_target}: {what}")


def entered_blocks() -> list[Block]:
    """The blocks that the caller is inside."""
    return [block for block in _entered.get() if block.is_open]


def is_inside_block_of(queue: Proxy) -> bool:
    """Whether the caller is inside a block of that shared queue."""
    for block in _entered.get():
        if block.is_open and block._record is record_of(_OpenBlocks, queue._proxy_target):
            return True
    return False


def _oldest_hold() -> fencing.Held | None:
    held = None
    for block in _entered.get():
        record = block._record
        if record is not None and (block.stays_lost or block in record.blocks) and is_own(block.session):
            here = fencing.Held(block.session, f"an item of {record.label}")
            held = min(held or here, here)
    return held


fencing.sources.append(_oldest_hold)


def _reason(error: BaseException) -> str:
    """The exception's type and message, shortened, as text that can be sent."""
    text = type(error).__qualname__
    with suppress(Exception):  # its `__str__` is the user's
        text += f": {message}" if (message := str(error)[:REASON_CHARS_MAX]) else ""
    text = text.encode(errors="backslashreplace").decode()
    return text if len(text) <= REASON_CHARS_MAX else text[: REASON_CHARS_MAX - 3] + "..."


def guarded(exit_method: F) -> F:
    """Makes a block end even if an interrupt comes before the first statement of this `__exit__` or `__aexit__`.

    The `with` statement looks the method up before it enters, and gets an object that nothing else refers to. If it
    drops that object while the block is open, the items go back.
    """

    def bind(manager: BaseTaskBlock) -> object:
        method = functools.partial(exit_method, manager)
        manager._exit_method = weakref.ref(method)
        return method

    return cast("F", Forwarded(bind))


class BaseTaskBlock:
    """What the context managers of threads and tasks have in common. `most` is None for that of `task`."""

    _exit_method: Callable[[], object] | None = None
    _block: Block

    def __init__(self, queue: Any, most: int | None, waits: bool, timeout: float | None) -> None:
        self._queue, self._waits, self._timeout = queue, waits, timeout
        self._most = None if most is None else as_item_count(most, "max_items", 1)

    def _begin(self, owner: int) -> Block:
        if hasattr(self, "_block"):
            raise RuntimeError("the result of task() can be entered only once; call task() for each item")
        self._block = block = Block(owner)
        watched = self._exit_method and self._exit_method()  # an ExitStack looks it up only at the end
        block.guard = weakref.ref(watched or self, functools.partial(_end_quietly, self._queue, block, False))
        return block

    def _end(self, kind: type[BaseException] | None, error: BaseException | None) -> Any:
        """Ends a block that has raised `kind`, if anything. Ending a block twice does no harm."""
        queue, block, is_done = self._queue, self._block, kind is None
        block.is_open = False
        try:
            if pending_writes.sources:  # while the block still fences them
                pending_writes.write()
            if error is not None and block.session:
                block.reason = _reason(error)
            waits = kind is not None and issubclass(kind, Exception)
            return queue._proxy_end_block(block, is_done=is_done, waits=waits)
        except DThreadingError:  # the session has ended, which has returned the items
            if is_done:
                raise
            return None
        except BaseException:
            _end_quietly(queue, block, is_done)
            raise
        finally:
            block.guard = None


def _end_quietly(queue: Any, block: Block, is_done: bool, _reference: object = None) -> None:
    block.guard = None
    block.is_open = False
    with suppress(DThreadingError):
        queue._proxy_end_block(block, is_done=is_done, waits=False)


class TaskBlock(BaseTaskBlock, ThreadsOnly):
    """The result of a thread's `task()` or `tasks()`."""

    def __enter__(self) -> Any:
        timer, block = Timer.of(self._waits, self._timeout), self._begin(runtime.thread_token())
        try:
            items = self._queue._proxy_get_many(self._most or 1, timer, block)
            block.enter()
            return items if self._most else items[0]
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
    """Raises if a caller who has no other items calls `task_done` in a block, which would count its item twice."""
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
        for block in list(self.blocks):
            if block.session == session:
                counts[block.owner] += block.count
        return counts

    def forget_all(self) -> None:
        for block in list(self.blocks):
            self.discard(block)
        outliving.discard(self)

    def leave_to_parent(self, forker: int) -> None:
        del forker
        self.forget_all()
