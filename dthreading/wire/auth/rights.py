# SPDX-License-Identifier: Apache-2.0
"""What an authenticated connector may do: its role, and the namespaces that it may use."""

from typing import Final, NamedTuple

from dthreading.wire.messages import ConnectorRole

__all__ = ["CLIENT", "OPERATOR", "PEER", "ROLES", "Rights", "covers"]

CLIENT: Final = "client"
"""May use locks and queues."""

OPERATOR: Final = "operator"
"""May also look at the group, delete objects, and change its members."""

PEER: Final = "peer"
"""May also be a member."""

ROLES: Final[dict[str, frozenset[ConnectorRole]]] = {
    CLIENT: frozenset({ConnectorRole.CLIENT}),
    OPERATOR: frozenset({ConnectorRole.CLIENT, ConnectorRole.ADMIN}),
    PEER: frozenset(ConnectorRole),
}
"""For the role of each credential, the kinds of connection that it may open."""

_ACTIONS: Final = {
    ConnectorRole.CLIENT: "use locks and queues",
    ConnectorRole.ADMIN: "look at the group or change it",
    ConnectorRole.REPLICA: "be a member of the group",
}
"""What each kind of connection is for, in the words of a refusal."""


class Rights(NamedTuple):
    """A role, and the namespaces that go with it. The defaults are the unlimited rights of the group's secret."""

    role: str = PEER
    """Empty if the connector has no role, and may do nothing."""
    namespaces: tuple[str, ...] = ()
    """Patterns, in which "*" stands for any characters. Empty: all namespaces."""
    whose: str = "the group's secret"
    """The credential that gives these rights, for error messages."""
    why_no_role: str = "is in no line of the replica's file of names (--tls-names)"
    """What the refusal says of that credential if the role is empty."""

    def forbids(self, role: ConnectorRole) -> str:
        """Why these rights do not allow connecting in that role; "" if they do."""
        if not self.role:
            return f"{self.whose} {self.why_no_role}"
        if role in ROLES[self.role]:
            return ""
        return f"{self.whose} is for the role {self.role}, which may not {_ACTIONS[role]}"

    def forbids_namespace(self, namespace: str) -> str:
        """Why these rights do not cover that namespace; "" if they do."""
        if not self.namespaces or any(covers(pattern, namespace) for pattern in self.namespaces):
            return ""
        return f"{self.whose} is for the namespace {' or '.join(self.namespaces)}, and not for {namespace!r}"


def covers(pattern: str, namespace: str) -> bool:
    """Whether the namespace matches the pattern, in which "*" stands for any characters.

    Unlike in `fnmatch`, "?" and "[" stand for themselves, since a namespace may be a path that contains them.
    """
    if "*" not in pattern:
        return namespace == pattern
    first, *middle, last = pattern.split("*")
    if len(namespace) < len(first) + len(last) or not namespace.startswith(first) or not namespace.endswith(last):
        return False
    position = len(first)
    end = len(namespace) - len(last)
    for part in middle:
        position = namespace.find(part, position, end)
        if position < 0:
            return False
        position += len(part)
    return True
