# SPDX-License-Identifier: Apache-2.0
"""Contains a bug in a report. The query's arguments are checked first, so any later exception is a bug."""

from collections.abc import Iterator
from contextlib import contextmanager

from dthreading.wire.messages import Query
from replicas.replica.output import ReplicaOutput, ReportError

__all__ = ["containing_bugs"]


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
