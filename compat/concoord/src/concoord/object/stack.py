# SPDX-License-Identifier: Apache-2.0
"""A last-in, first-out stack."""

from typing import Any


class Stack:
    def __init__(self) -> None:
        self.items: list[Any] = []

    def append(self, item: Any) -> None:
        self.items.append(item)

    def pop(self) -> Any:
        return self.items.pop()

    def get_size(self) -> int:
        return len(self.items)

    def get_stack(self) -> list[Any]:
        return self.items

    def __str__(self) -> str:
        return str(self.items)
