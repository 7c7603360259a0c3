# SPDX-License-Identifier: Apache-2.0
"""The table of operators' queries: who answers each, its arguments, who may ask, and whether it may be repeated."""

from collections.abc import Mapping
from enum import Enum, auto
from itertools import chain, repeat
from typing import Final, NamedTuple

from dthreading.errors import ProtocolError
from dthreading.wire.limits import OP_BYTES_MAX


class Answerer(Enum):
    """The part of a replica that answers a query."""

    STATUS = auto()
    """The daemon, with the replica's role, progress and problems. It answers even while it is in no group."""
    PAGE = auto()
    """The live page, with its address or its overview of the group."""
    TRACE = auto()
    """The recorder of one object's holds and waits."""
    STACKS = auto()
    """The client of a session, which the daemon asks for the stacks of its threads."""
    BACKUP = auto()
    """The sender of backups, with one piece for each query."""
    EMBEDDED = auto()
    """The embedded group's daemon. Other replicas refuse these queries."""
    REPORT = auto()
    """A report on this replica's own state, which may be stale."""
    RECORD = auto()
    """The members' log output, which gets a line that says who has asked for a command."""
    ORDER = auto()
    """The commands that delete, release or end something by force. They are answered once they are applied."""
    MEMBERS = auto()
    """The leader, which lists or changes the members. A follower relays the query to it."""
    CLASSES = auto()
    """The leader, which lists or changes users' classes. A follower relays the query to it."""


class Repeat(Enum):
    """Whether a late copy of a query does harm."""

    READS = auto()
    """A late copy is harmless, since the query changes nothing."""
    SAFE = auto()
    """A late copy is harmless, although the query changes something."""
    WITH_TICKET = auto()
    """A late copy does harm, unless the query has the ticket of a `RequestAnswer`."""
    UNSAFE = auto()
    """A late copy does harm."""


class QueryScope(Enum):
    """The namespaces that a query concerns. They decide whether an operator with a limited credential may send it."""

    GROUP = auto()
    """The query concerns all namespaces, so a limited credential is refused."""
    NAMESPACE = auto()
    """The query concerns its argument `namespace`, which the credential must cover."""
    SESSION = auto()
    """The first argument is a session. The credential must cover each namespace that this session has used."""
    LISTING = auto()
    """The argument `namespaces` has patterns, which are narrowed to those of the credential."""
    PATTERNS = auto()
    """The arguments are patterns, which are replaced with those of the credential."""
    ASKER = auto()
    """Any operator may ask, since the answer either names no namespace, or is made for the asker's rights."""


class QueryRow(NamedTuple):
    """Describes one query. Only operators may send queries."""

    answerer: Answerer
    arguments: Mapping[str, type] = frozendict()
    """The name and type of each argument, in the order in which they are sent. `list` stands for a list of strings."""
    repeat: Repeat = Repeat.READS
    optional: int = 0
    """How many of the last arguments may be left out."""
    more: type | None = None
    """The type of any further arguments. With `object`, those of a newer client are ignored."""
    needs_leader: bool = False
    scope: QueryScope = QueryScope.GROUP
    is_signed: bool = False
    """Whether the last argument, `by`, names the operator for the replicas' logs. The daemon adds the credential."""

    @property
    def address_at(self) -> int | None:
        """The position of the argument `address`, which the daemon validates before it becomes permanent in the log."""
        return list(self.arguments).index("address") if "address" in self.arguments else None


_OBJECT: Final = {"namespace": str, "name": str}
"""The arguments that name an object or a class."""

_NEWCOMER: Final = {"address": str, "incarnation": bytes}
"""The arguments that describe a replica which is to become a member."""

QUERIES: Final = {
    "status": QueryRow(Answerer.STATUS, more=object, scope=QueryScope.ASKER),
    "page": QueryRow(Answerer.PAGE, more=str, scope=QueryScope.ASKER),  # the patterns of the namespaces to show
    "overview": QueryRow(Answerer.PAGE, {"name_filter": str}, scope=QueryScope.ASKER),
    "trace": QueryRow(Answerer.TRACE, _OBJECT, scope=QueryScope.NAMESPACE),
    "where": QueryRow(Answerer.STACKS, more=object, scope=QueryScope.SESSION),  # the first is a session's id
    "backup.begin": QueryRow(Answerer.BACKUP),
    "backup.proof": QueryRow(Answerer.BACKUP),
    "backup.next": QueryRow(Answerer.BACKUP),
    "ends": QueryRow(Answerer.EMBEDDED, more=object),  # the first is the id of a process that is about to exit
    "home": QueryRow(Answerer.EMBEDDED, {**_OBJECT, "kind": str, "program": str}),
    "locks": QueryRow(
        Answerer.REPORT,
        {"substring": str, "most": int, "namespaces": list, "selection": str},
        optional=4,
        more=object,
        scope=QueryScope.LISTING,
    ),
    "sessions": QueryRow(
        Answerer.REPORT, {"session": int, "namespaces": list}, optional=2, more=object, scope=QueryScope.LISTING
    ),
    "endangered": QueryRow(Answerer.REPORT, {"most": int, "namespaces": list}, scope=QueryScope.LISTING),
    "holds": QueryRow(Answerer.REPORT, {"session": int}, more=object, scope=QueryScope.SESSION),
    "contents": QueryRow(
        Answerer.REPORT,
        {**_OBJECT, "most": int, "places": tuple, "taken_by": int},
        optional=2,
        scope=QueryScope.NAMESPACE,
    ),
    "record": QueryRow(
        Answerer.RECORD, {"action": str, **_OBJECT, "by": str}, Repeat.SAFE, scope=QueryScope.NAMESPACE, is_signed=True
    ),
    "delete": QueryRow(
        Answerer.ORDER,
        {**_OBJECT, "by": str},
        Repeat.UNSAFE,
        optional=1,
        needs_leader=True,
        scope=QueryScope.NAMESPACE,
        is_signed=True,
    ),
    "release": QueryRow(
        Answerer.ORDER,
        {**_OBJECT, "fence": int, "by": str},
        Repeat.SAFE,
        needs_leader=True,
        scope=QueryScope.NAMESPACE,
        is_signed=True,
    ),
    "end": QueryRow(
        Answerer.ORDER,
        {"session": int, "by": str},
        Repeat.SAFE,
        needs_leader=True,
        scope=QueryScope.SESSION,
        is_signed=True,
    ),
    "members.list": QueryRow(Answerer.MEMBERS, scope=QueryScope.ASKER),
    "members.add": QueryRow(Answerer.MEMBERS, _NEWCOMER, Repeat.WITH_TICKET),
    "members.replace": QueryRow(Answerer.MEMBERS, {"old_member": str, **_NEWCOMER}, Repeat.WITH_TICKET),
    "members.join": QueryRow(Answerer.MEMBERS, {**_NEWCOMER, "old_member": str, "claimed_id": int}, Repeat.SAFE),
    # A copy is safe only if the member is given by its id, as the command does.
    "members.remove": QueryRow(Answerer.MEMBERS, {"member": str}, Repeat.SAFE),
    "members.transfer": QueryRow(Answerer.MEMBERS, {"member": str, "former_leader": int}, Repeat.SAFE),
    "objects.list": QueryRow(Answerer.CLASSES, more=str, needs_leader=True, scope=QueryScope.PATTERNS),
    "objects.constants": QueryRow(
        Answerer.CLASSES, {"namespace": str, "program": bytes}, needs_leader=True, scope=QueryScope.NAMESPACE
    ),
    # A class runs as the replica's user, and so reaches all namespaces.
    "objects.add": QueryRow(
        Answerer.CLASSES,
        {"namespace": str, "version": int, "program": bytes, "replaces": bool},
        Repeat.WITH_TICKET,
        more=object,
        needs_leader=True,
    ),
    "objects.remove": QueryRow(
        Answerer.CLASSES, _OBJECT, Repeat.WITH_TICKET, needs_leader=True, scope=QueryScope.NAMESPACE
    ),
}


def row_of(query_name: str) -> QueryRow:
    """Returns the query's row. An unknown "members.x" or "objects.x" goes to the leader, which may be newer."""
    if row := QUERIES.get(query_name):
        return row
    similar = QUERIES.get(f"{query_name.partition('.')[0]}.list") or QueryRow(Answerer.REPORT)
    return similar._replace(scope=QueryScope.GROUP)


def check_arguments(query_name: str, arguments: tuple[object, ...]) -> None:
    """Raises ProtocolError unless the query is in the table, and has the arguments of its row."""
    row = QUERIES.get(query_name)
    if row is None or len(arguments) < len(row.arguments) - row.optional:
        raise unknown_query(query_name, arguments)
    if not all(map(_has_type, arguments, chain(row.arguments.values(), repeat(row.more)), strict=False)):
        raise unknown_query(query_name, arguments)


def _has_type(argument: object, kind: type | None) -> bool:
    if kind is list:
        return isinstance(argument, list | tuple) and all(isinstance(text, str) for text in argument)
    return kind is not None and isinstance(argument, kind)


def unknown_query(query_name: str, arguments: tuple[object, ...]) -> ProtocolError:
    """Returns the error for a query whose name or arguments are wrong."""
    return ProtocolError(f"no query {query_name[:OP_BYTES_MAX]!r} with {len(arguments)} arguments is known")
