# SPDX-License-Identifier: Apache-2.0
"""A sequence of entries that is read as one text."""

from typing import Any


class Log:
    def __init__(self) -> None:
        self.entries: list[Any] = []

    def write(self, entry: Any) -> None:
        """Replaces all entries with this one."""
        self.entries = [entry]

    def append(self, entry: Any) -> None:
        self.entries.append(entry)

    def read(self) -> str:
        return " ".join(map(str, self.entries))

    __str__ = read
