# SPDX-License-Identifier: Apache-2.0
"""Members, in the order in which they were added."""

from typing import Any


class Membership:
    def __init__(self) -> None:
        self.members: dict[Any, int] = {}

    def add(self, member: Any) -> None:
        self.members.setdefault(member, 0)

    def remove(self, member: Any) -> None:
        del self.members[member]

    def get_members(self) -> set[Any]:
        return set(self.members)

    def __str__(self) -> str:
        return " ".join(map(str, self.members))
