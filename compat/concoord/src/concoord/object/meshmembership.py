# SPDX-License-Identifier: Apache-2.0
"""Groups of nodes that watch each other. Each change of a group begins a new epoch."""

from dataclasses import dataclass, field
from typing import Any

from concoord.exception import BlockingReturn
from concoord.rendezvous import Command


@dataclass
class _Group:
    minsize: int
    epoch: int = 1
    strikes: dict[Any, int] = field(default_factory=dict)
    """How often each member was reported in this epoch."""
    waiting: list[Command] = field(default_factory=list)

    def changed(self) -> None:
        self.epoch += 1
        self.strikes = dict.fromkeys(self.strikes, 0)
        while self.waiting:
            self.waiting.pop().answer(True)


class MeshMembership:
    def __init__(self) -> None:
        self.groups: dict[str, _Group] = {}

    def add_group(self, gname: str, minsize: int) -> None:
        self.groups.setdefault(gname, _Group(int(minsize)))

    def remove_group(self, gname: str) -> None:
        self.groups.pop(gname).changed()

    def get_group_members(self, gname: str) -> list[Any]:
        return [*self.groups[gname].strikes]

    def get_group_epoch(self, gname: str) -> int:
        return self.groups[gname].epoch

    def get_group_state(self, gname: str) -> tuple[list[Any], int]:
        return self.get_group_members(gname), self.get_group_epoch(gname)

    def check_member(self, gname: str, node: Any) -> tuple[bool, int]:
        return node in self.groups[gname].strikes, self.get_group_epoch(gname)

    def approve_join(self, gname: str, node: Any, epochno: int) -> tuple[bool, int]:
        """Adds the node, if the group is still in that epoch."""
        group = self.groups[gname]
        if is_current := group.epoch == epochno:
            group.strikes[node] = 0
            group.changed()
        return is_current, group.epoch

    def notify_failure(self, gname: str, epoch: int, failednode: Any) -> tuple[dict[Any, int], int]:
        """Removes a node that is reported half as often as there are members. Returns their strikes, and the epoch."""
        group = self.groups[gname]
        if group.epoch == epoch:
            group.strikes[failednode] += 1
            if 2 * group.strikes[failednode] >= len(group.strikes):
                del group.strikes[failednode]
                group.changed()
        return group.strikes, group.epoch

    def wait(self, gname: str, _concoord_command: Command) -> bool:
        """Waits for the group's next epoch."""
        self.groups[gname].waiting.append(_concoord_command)
        raise BlockingReturn

    def __str__(self) -> str:
        return "\n".join(f"{name}: epoch {one.epoch}, members {[*one.strikes]}" for name, one in self.groups.items())
