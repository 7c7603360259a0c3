# SPDX-License-Identifier: Apache-2.0
"""Tells an operator's mistake from a bug in a report: the query is checked first, so any later exception is a bug."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from dthreading.wire.messages import Query
from replicas.replica.members.answers import unknown_query
from replicas.replica.output import ReplicaOutput, ReportError

__all__ = ["check_report_query", "containing_bugs"]


def check_report_query(query: Query) -> None:
    """Raises ProtocolError unless the query names a report, and has the arguments that its function takes.

    The functions are those of `inspection.QUERIES`, and `Observer.sessions_in_jeopardy`. Where a pattern ends with
    `*_`, the function ignores further arguments, which a newer client may send.
    """
    match query.name, query.arguments:
        case "locks", () | (str(),) | (str(), int()):
            return
        case "locks", (str(), int(), [*namespaces], *_) if _are_strings(namespaces):
            return
        case "endangered", (int(), [*namespaces]) if _are_strings(namespaces):
            return
        case "sessions", () | (int(), *_):
            return
        case "holds", (int(), *_):
            return
        case "contents", (str(), str(), int()) | (str(), str(), int(), [*_]) | (str(), str(), int(), [*_], int()):
            return
    raise unknown_query(query.name, query.arguments)


def _are_strings(values: Iterable[object]) -> bool:
    return all(isinstance(value, str) for value in values)


@contextmanager
def containing_bugs(connection: int, query: Query, output: ReplicaOutput) -> Iterator[None]:
    """Logs an exception of the block as a bug, and ends the operator's connection.

    A report changes no state, so the replica can go on.
    """
    try:
        yield
    except MemoryError:
        raise
    except Exception as cause:  # noqa: BLE001 - the shell logs it with its traceback
        error = ReportError(f"the query {query.name!r} has failed after an internal error")
        error.__cause__ = cause
        output.faults.append(error)
        output.disconnect.append((connection, str(error)))
