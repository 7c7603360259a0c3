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
"""What each may connect as."""

_AS: Final = {
    ConnectorRole.CLIENT: "use locks and queues",
    ConnectorRole.ADMIN: "look at the group or change it",
    ConnectorRole.REPLICA: "be in it",
}


class Rights(NamedTuple):
    """A role, and the namespaces that go with it."""

    role: str = PEER
    """"": none, and nothing is allowed."""
    namespaces: tuple[str, ...] = ()
    """Patterns, in which "*" stands for any characters. Empty: all namespaces."""
    whose: str = "the group's secret"
    """The credential that gives these rights, for error messages."""

    def forbids(self, role: ConnectorRole) -> str:
        """Why these rights do not allow connecting in that role; "" if they do."""
        if not self.role:
            return f"{self.whose} is in no line of the replica's file of names (--tls-names)"
        if role in ROLES[self.role]:
            return ""
        return f"{self.whose} is for the role {self.role}, which may not {_AS[role]}"

    def forbids_namespace(self, namespace: str) -> str:
        """Why these rights do not cover that namespace; "" if they do."""
        if not self.namespaces or any(covers(pattern, namespace) for pattern in self.namespaces):
            return ""
        return f"{self.whose} is for the namespace {' or '.join(self.namespaces)}, and not for {namespace!r}"


def covers(pattern: str, namespace: str) -> bool:
    """Whether the namespace is one of those that the pattern means."""
    if "*" not in pattern:
        return namespace == pattern
    first, *middle, last = pattern.split("*")
    if len(namespace) < len(first) + len(last) or not namespace.startswith(first) or not namespace.endswith(last):
        return False
    at, end = len(first), len(namespace) - len(last)
    for part in middle:
        at = namespace.find(part, at, end)
        if at < 0:
            return False
        at += len(part)
    return True
