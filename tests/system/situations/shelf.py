# SPDX-License-Identifier: Apache-2.0
"""Replicated classes as a user would write them, with each kind of member that callers can use."""

from dthreading.objects import reads, replicated, when


@replicated(on_error="undo")
class Shelf:
    def __init__(self) -> None:
        self.things: list[str] = []
        self.visitors = 0

    def add(self, thing: str) -> None:
        self.things.append(thing)
        if thing is None:
            raise ValueError("that is no thing")

    @when(lambda self: self.things)
    def take(self) -> str:
        return self.things.pop()

    @reads
    def state(self) -> tuple[list[str], int]:
        return self.things, self.visitors

    @property
    def size(self) -> int:
        return len(self.things)

    def __getitem__(self, index: int) -> str:
        return self.things[index]

    def __enter__(self) -> None:
        self.visitors += 1

    def __exit__(self, *_: object) -> None:
        self.visitors -= 1


@replicated
class Stock(dict[str, list[int]]):
    """Has only what it inherits."""
