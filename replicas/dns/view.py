# SPDX-License-Identifier: Apache-2.0
"""`View`, the group's membership as a replica sends it to its DNS process: one line of JSON for each change."""

import json
from typing import NamedTuple


class ReachableMember(NamedTuple):
    """A member that others can reach by TCP."""

    id: int
    host: str
    """A name, or a numeric address without brackets."""
    port: int

    def __str__(self) -> str:
        if ":" in self.host:
            return f"[{self.host}]:{self.port}"
        return f"{self.host}:{self.port}"


class View(NamedTuple):
    """The members of one epoch."""

    group: str
    """The group's id."""
    epoch: int
    """The number of the configuration, which grows with each change of the members."""
    nodes: tuple[ReachableMember, ...]
    leads: bool
    """Whether this replica leads the group now."""

    def line(self) -> bytes:
        """The view as a line of JSON."""
        return json.dumps(self).encode() + b"\n"

    @classmethod
    def of_line(cls, line: bytes) -> View:
        """Parses a line that `line` has made."""
        group, epoch, nodes, leads = json.loads(line)
        return cls(group, epoch, tuple(ReachableMember(*node) for node in nodes), leads)
