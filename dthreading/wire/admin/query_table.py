# SPDX-License-Identifier: Apache-2.0
"""The table of operators' queries: who answers each, its arguments, who may ask, and whether it may be repeated."""

from enum import Enum
from itertools import chain, repeat
from typing import Final, NamedTuple

from dthreading.errors import ProtocolError
from dthreading.wire.limits import OP_BYTES_MAX

__all__ = ["QUERIES", "Part", "QueryRow", "Repeat", "check_arguments", "row_of", "unknown_query"]

Part = Enum("Part", "STATUS PAGE TRACE STACKS BACKUP EMBEDDED REPORT RECORD ORDER MEMBERS CLASSES")
"""The part of a replica that answers a query. For MEMBERS and CLASSES, a follower relays the query to the leader."""

Repeat = Enum("Repeat", "READS SAFE WITH_TICKET UNSAFE")
"""Whether a late copy of a query does harm. For WITH_TICKET, it does unless it has a `RequestAnswer`'s ticket."""


class QueryRow(NamedTuple):
    """One query. Only operators may send any."""

    part: Part
    arguments: tuple[type, ...] = ()
    """Their types. `list` stands for a list of strings."""
    repeat: Repeat = Repeat.READS
    optional: int = 0
    """How many of the last arguments may be left out."""
    more: type | None = None
    """The type of any further arguments. With `object`, those of a newer client are ignored."""
    needs_leader: bool = False
    needs_namespace: bool = False
    """Whether the operator's credential must cover the namespace that is the first argument."""
    address_at: int | None = None
    """The position of an address. The daemon validates that, before it becomes permanent in the log."""
    is_signed: bool = False
    """Whether the last of `arguments` names the operator for the replicas' logs. The daemon adds the credential."""


QUERIES: Final = {
    "status": QueryRow(Part.STATUS, more=object),
    "page": QueryRow(Part.PAGE, more=str),
    "overview": QueryRow(Part.PAGE, (str,)),
    "trace": QueryRow(Part.TRACE, (str, str), needs_namespace=True),
    "where": QueryRow(Part.STACKS, more=object),
    "backup.begin": QueryRow(Part.BACKUP),  # refused unless the operator's credential covers all namespaces
    "backup.next": QueryRow(Part.BACKUP),
    "ends": QueryRow(Part.EMBEDDED, more=object),
    "home": QueryRow(Part.EMBEDDED, (str, str, str, str)),
    "locks": QueryRow(Part.REPORT, (str, int, list), optional=3, more=object),
    "sessions": QueryRow(Part.REPORT, (int,), optional=1, more=object),
    "endangered": QueryRow(Part.REPORT, (int, list)),
    "holds": QueryRow(Part.REPORT, (int,), more=object),
    "contents": QueryRow(Part.REPORT, (str, str, int, tuple, int), optional=2, needs_namespace=True),
    "record": QueryRow(Part.RECORD, (str, str, str, str), Repeat.SAFE, is_signed=True),
    "delete": QueryRow(Part.ORDER, (str, str, str), Repeat.UNSAFE, optional=1, needs_leader=True, is_signed=True),
    "release": QueryRow(Part.ORDER, (str, str, int, str), Repeat.SAFE, needs_leader=True, is_signed=True),
    "end": QueryRow(Part.ORDER, (int, str), Repeat.SAFE, needs_leader=True, is_signed=True),
    "members.list": QueryRow(Part.MEMBERS),
    "members.add": QueryRow(Part.MEMBERS, (str, bytes), Repeat.WITH_TICKET, address_at=0),
    "members.replace": QueryRow(Part.MEMBERS, (str, str, bytes), Repeat.WITH_TICKET, address_at=1),
    "members.join": QueryRow(Part.MEMBERS, (str, bytes, str, int), Repeat.SAFE, address_at=0),
    "members.remove": QueryRow(Part.MEMBERS, (str,), Repeat.SAFE),  # if it names an id, as the command does
    "members.transfer": QueryRow(Part.MEMBERS, (str, int), Repeat.SAFE),
    "objects.list": QueryRow(Part.CLASSES, needs_leader=True),
    "objects.constants": QueryRow(Part.CLASSES, (str, bytes), needs_leader=True),
    "objects.add": QueryRow(Part.CLASSES, (str, int, bytes, bool), Repeat.WITH_TICKET, more=object, needs_leader=True),
    "objects.remove": QueryRow(Part.CLASSES, (str, str), Repeat.WITH_TICKET, needs_leader=True),
}


def row_of(query_name: str) -> QueryRow:
    """Returns the query's row. An unknown request goes the way of its relatives, since a newer leader may know it."""
    return QUERIES.get(query_name) or QUERIES.get(f"{query_name.partition('.')[0]}.list") or QueryRow(Part.REPORT)


def check_arguments(query_name: str, arguments: tuple[object, ...]) -> None:
    """Raises ProtocolError unless the query is in the table, and has the arguments of its row."""
    row = QUERIES.get(query_name)
    if row is None or len(arguments) < len(row.arguments) - row.optional:
        raise unknown_query(query_name, arguments)
    if not all(map(_has_type, arguments, chain(row.arguments, repeat(row.more)))):
        raise unknown_query(query_name, arguments)


def _has_type(argument: object, kind: type | None) -> bool:
    if kind is list:
        return isinstance(argument, list | tuple) and all(isinstance(text, str) for text in argument)
    return kind is not None and isinstance(argument, kind)


def unknown_query(query_name: str, arguments: tuple[object, ...]) -> ProtocolError:
    """Returns the error for a query whose name or arguments are wrong."""
    return ProtocolError(f"no question {query_name[:OP_BYTES_MAX]!r} with {len(arguments)} arguments is known")
