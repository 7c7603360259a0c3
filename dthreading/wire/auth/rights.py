# SPDX-License-Identifier: Apache-2.0
"""Defines the rights of an authenticated connector: its role, and the namespaces that it may use.

A *connector* is the end that opens a connection to a replica: a program, the `dthreading` command, or another replica.

Two things are called a role. The role of a *credential* is a string, such as `OPERATOR`, and says what its owner may
do. A `ConnectorRole` is the kind of *connection* that a connector asks for in its handshake. `ROLES` relates the two.

The methods named `forbids...` return the text of a refusal, or "" if there is no objection.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from dthreading.wire.messages import ConnectorRole

CLIENT: Final = "client"
"""The role that may use locks and queues."""

OPERATOR: Final = "operator"
"""The role that may also list and delete objects. With all namespaces, it may also back up and change the group."""

PEER: Final = "peer"
"""The role that may also be a member of the group, if it has all namespaces."""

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
"""The purpose of each kind of connection, in the words of a refusal."""


class Rights(NamedTuple):
    """A role, and the namespaces that go with it. The defaults are the unlimited rights of the group's secret."""

    role: str = PEER
    """The credential's role, which is a key of `ROLES`. Empty if it has none, and the connector may do nothing."""
    namespaces: tuple[str, ...] = ()
    """Patterns, in which "*" stands for any characters. Empty: all namespaces."""
    whose: str = "the group's secret"
    """The credential that gives these rights, for error messages."""
    why_no_role: str = "is in no line of the replica's file of names (--tls-names)"
    """The words with which a refusal describes that credential if the role is empty."""

    @property
    def is_confined(self) -> bool:
        """Whether there is a namespace that these rights do not cover."""
        return bool(self.namespaces) and "*" not in self.namespaces

    def forbids(self, role: ConnectorRole) -> str:
        """Returns why these rights do not allow that kind of connection; "" if they do."""
        if not self.role:
            return f"{self.whose} {self.why_no_role}"
        if role not in ROLES[self.role]:
            return f"{self.whose} is for the role {self.role}, which may not {_ACTIONS[role]}"
        if role is ConnectorRole.REPLICA and self.is_confined:
            return f"{self._scope}, and a member has all: remove namespace= from its line in --tls-names"
        return ""

    def forbids_group(self, action: str) -> str:
        """Returns why these rights do not allow an action that concerns all namespaces; "" if they do."""
        if not self.is_confined:
            return ""
        return f"{self._scope}, and {action} concerns the whole group: use a credential without namespaces"

    def forbids_namespace(self, namespace: str) -> str:
        """Returns why these rights do not cover that namespace; "" if they do."""
        if not self.namespaces or any(covers(pattern, namespace) for pattern in self.namespaces):
            return ""
        return f"{self._scope}, and not for {namespace!r}"

    def covers_all(self, namespaces: Iterable[str]) -> bool:
        """Whether these rights cover each of the namespaces."""
        return not any(map(self.forbids_namespace, namespaces))

    @property
    def _scope(self) -> str:
        return f"{self.whose} is for the namespace {' or '.join(self.namespaces)}"


def common_patterns(first: tuple[str, ...], second: tuple[str, ...]) -> tuple[str, ...]:
    """Returns the patterns of either list that lie within a pattern of the other. Mere overlaps are left out.

    The result covers only namespaces that both lists cover. For example, "shop-*" and "shop-eu-*" give "shop-eu-*". But
    "shop-*" and "*-eu" give nothing, although both cover "shop-eu".

    Here an empty list means no namespace, whereas in `Rights.namespaces` it means all. So callers must handle empty
    arguments themselves, and must not use an empty result as the namespaces of a role.

    A pattern can be checked like a namespace, since only a "*" matches its "*".
    """
    within_second = (pattern for pattern in first if any(covers(wider, pattern) for wider in second))
    within_first = (pattern for pattern in second if any(covers(wider, pattern) for wider in first))
    return tuple(dict.fromkeys((*within_second, *within_first)))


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
