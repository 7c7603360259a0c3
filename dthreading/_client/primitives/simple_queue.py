# SPDX-License-Identifier: Apache-2.0
"""SimpleQueue of `dthreading.queue`, once it is shared."""

from __future__ import annotations

import threading
from collections import deque
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar

from dthreading._client.primitives import queue_items
from dthreading._client.primitives.arguments import named_by_keyword
from dthreading._client.primitives.queue_items import Calls, Timer
from dthreading._client.process.logger import logger
from dthreading._client.proxies.proxy import Proxy
from dthreading._client.session.calls import PUT_SIMPLE, READ
from dthreading._system import standard_types
from dthreading.wire.values import encode_item

if TYPE_CHECKING:
    from dthreading.wire.values import Serializer

__all__ = ["SimpleQueue"]

T = TypeVar("T")


class _Outbox(threading.local):
    """What this thread is about to put into one SimpleQueue, in order. (Made per thread on first use.)"""

    def __init__(self) -> None:
        self.items: deque[Any] = deque()
        self.sending = False


class SimpleQueue(Proxy, standard_types.SimpleQueue[T]):  # type: ignore[misc]
    """First in, first out, without limit and without tasks.

    put() may be called in the middle of itself, by a finalizer or a signal handler: then it leaves the item to the put
    that it interrupted, which sends it after its own.

    Args:
        name: as for `dthreading.Lock`.
        private: as for `dthreading.Lock`.
        serializer: as for `Queue`.

    """

    __slots__ = ("__dict__", "_proxy_outbox")  # not in `__dict__`, which is pickled
    __module__ = "dthreading.queue"
    _proxy_kind: ClassVar = "SimpleQueue"
    _proxy_probe = ("qsize", ())

    @named_by_keyword
    def __init__(self, *, name: str | None = None, private: bool = False, serializer: Serializer | None = None) -> None:
        self._proxy_init(name, private=private)
        self._serializer = serializer
        self._proxy_outbox = _Outbox()

    def put(self, item: T, block: bool = True, timeout: float | None = None) -> None:  # noqa: ARG002
        """Put `item` into the queue. It never waits for room; `block` and `timeout` exist for compatibility."""
        # The first statement makes no object that the garbage collector counts, so no finalizer comes before it.
        self._proxy_outbox.items.append(item)
        if not self._proxy_outbox.sending:
            self._send_all()

    def _send_all(self) -> None:
        outbox = self._proxy_outbox
        first = True
        outbox.sending = True
        failure: BaseException | None = None
        try:
            while outbox.items:
                try:
                    body = encode_item(outbox.items.popleft(), self._serializer)
                    queue_items.run(queue_items.put(Calls(self), body, None, Timer(0), PUT_SIMPLE))
                except Exception as error:
                    if first:
                        failure = error  # of the item that this call was given
                    else:
                        logger.exception("an item that a finalizer or signal handler put into %r", self._proxy_target)
                first = False
        finally:
            outbox.sending = False
        if failure is not None:
            raise failure

    def get(self, block: bool = True, timeout: float | None = None) -> T:
        """Take the next item out. `block`, `timeout` and the errors are as for `Queue.get`."""
        timer = Timer.of(block, timeout)
        answer = queue_items.run(queue_items.get(Calls(self), timer))
        item: T = queue_items.decode(self, answer.value, self._serializer)
        return item

    def put_nowait(self, item: T) -> None:
        """Put `item` into the queue. This is the same as `put`."""
        self.put(item)

    def get_nowait(self) -> T:
        """Take the next item out without waiting. Raises `Empty` if there is none."""
        return self.get(block=False)

    def qsize(self) -> int:
        """The number of items at this moment."""
        return int(self._proxy_call("qsize", (), READ).value)

    def empty(self) -> bool:
        """Whether it has no items at this moment."""
        return not self.qsize()

    def _proxy_revived(self, state: dict[str, Any]) -> None:
        super()._proxy_revived(state)
        self._proxy_outbox = _Outbox()

    def __repr__(self) -> str:
        size = self._proxy_peek("qsize")
        shown = "unknown" if size is None else f"size={size}"
        return self._proxy_repr(shown)
