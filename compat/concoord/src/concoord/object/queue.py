# SPDX-License-Identifier: Apache-2.0
"""A non-blocking FIFO queue: `put` raises `queue.Full`, and `get` raises `queue.Empty`."""

import queue
from collections import deque
from typing import Any


class Queue:
    def __init__(self, maxsize: int = 0) -> None:
        self.maxsize = maxsize
        self.items: deque[Any] = deque()

    def qsize(self) -> int:
        return len(self.items)

    def empty(self) -> bool:
        return not self.items

    def full(self) -> bool:
        return 0 < self.maxsize <= len(self.items)

    def put(self, item: Any) -> None:
        if self.full():
            raise queue.Full
        self.items.append(item)

    def get(self) -> Any:
        if self.empty():
            raise queue.Empty
        return self.items.popleft()

    def __str__(self) -> str:
        return str([*self.items])
