# SPDX-License-Identifier: Apache-2.0
"""The `with task()` blocks of this process. The group knows each by a token, so it knows which items are done."""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import os
from collections import Counter, deque
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.calls import runtime
from dthreading._client.process.thread_ids import new_token
from dthreading._client.proxies.process_records import Record, outliving, record_of
from dthreading._client.session.calls import GIVE_BACK
from dthreading.errors import LockLost

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from dthreading._client.proxies.proxy import Proxy

__all__ = ["Block", "blocks_of", "refuse_task_done", "taking", "taking_block"]

_recent: Final[deque[Record]] = deque(maxlen=16)
"""Keeps the records of the latest blocks alive, or a loop would make a new record for each block."""


class Block:
    """One `with task()` or `with tasks()` block.

    Args:
        owner: the token of the thread or task that runs it.

    """

    __slots__ = ("_process", "_record", "count", "owner", "session", "taking_from", "token")

    def __init__(self, owner: int) -> None:
        self.owner = owner
        self.token = new_token()
        self.session = 0
        """The session that has its items; 0 while it has none from the group."""
        self.count = 0
        self.taking_from: object = None
        self._process = os.getpid()
        self._record: _OpenBlocks | None = None

    @property
    def is_inherited(self) -> bool:
        """Whether this process was forked inside the block. Its end then changes nothing: the parent has the items."""
        return self._process != os.getpid()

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
        if self.session and not runtime.client().holds_are_valid(self.session):
            raise LockLost(
                f"{queue._proxy_target}: the items of this block went back when session {self.session} ended, and will"
                " be delivered again"
            )
        return self.token, self.session, is_done

    def end(self, queue: Proxy, *, is_done: bool, waits: bool) -> None:
        """Ends the block of a thread. `waits`: whether to wait for the answer even if the call can be sent at once."""
        arguments, client = self.end_arguments(queue, is_done=is_done), runtime.client()
        # Without a session it was interrupted, perhaps just after the answer: then it does no harm to tell the group.
        if not waits and client.tell(queue._proxy_target, "end_block", arguments, GIVE_BACK, self.session):
            return
        if self.session:
            queue._proxy_call("end_block", arguments, GIVE_BACK, within=self.session)


_taking: Final[ContextVar[Block | None]] = ContextVar("dthreading.taking", default=None)


@contextmanager
def taking(block: Block | None, queue: object) -> Iterator[None]:
    """Inside this, each get of that queue is made for the block. So a subclass's `get` can be called as it is."""
    if block is None:
        yield
        return
    former = _taking.set(block)
    try:
        block.taking_from = queue
        yield
    finally:
        block.taking_from = None
        _taking.reset(former)


def taking_block(queue: object) -> Block | None:
    """The block for which the caller gets from that queue, if any: see `taking`."""
    block = _taking.get()
    return block if block is not None and block.taking_from is queue else None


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
        outliving.add(self)

    def discard(self, block: Block) -> None:
        self.blocks.discard(block)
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
        self.blocks.clear()
        outliving.discard(self)

    def leave_to_parent(self, forker: int) -> None:
        del forker
        self.forget_all()
