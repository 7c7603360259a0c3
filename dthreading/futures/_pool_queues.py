# SPDX-License-Identifier: Apache-2.0
"""The queues of a named pool, and their items, as both executors (*submitters*) and workers know them.

Batches wait in the *common queue*, `futures.NAME`. Each has an *address* for its reports: the pickle of a private queue
that ends with its submitter. A batch is delivered only once, so it moves to its queue's `failed` when its worker is
lost. Whichever submitter finds a batch there reports the loss to the batch's address.

An executor's own workers have its command line and globals, so they *refuse* the batches of another executor that has
own workers. From then on that one uses a *private queue* of batches, on which its own workers wait too. For each batch
it puts an *invitation*, that queue's pickle, into `futures-help.NAME`, which only `dthreading worker` reads.

Items are stored, so they are plain tuples of five fields, which name no module. Optional fields are a line of JSON
after the address's pickle.
"""

import json
from typing import Final, NamedTuple

from dthreading.errors import GroupUnreachable, LimitExceeded, LockLost, ObjectGone, OutcomeUnknown
from dthreading.futures._errors import log_warning
from dthreading.futures._messages import (
    RAISED,
    BatchReport,
    CallAttempt,
    CallBatch,
    EncodedCall,
    SplitCall,
    encode_error,
)
from dthreading.queue import Queue, ShutDown

RETRY_S: Final = 0.5
"""The pause before a retry, so that an immediate error does not cause a busy loop."""

INVITATIONS_MAX: Final = 256
"""The most waiting invitations, since there may be no worker that reads them. Further ones are put later."""

OUTAGE: Final = (GroupUnreachable, LockLost, OutcomeUnknown)
"""The errors of a group that may pass, after which a call is tried again."""
SUBMITTER_GONE: Final = (ObjectGone, ShutDown)
"""The errors that a queue of reports raises after its submitter has ended."""


def open_queue(name: str) -> Queue[object]:
    """Returns a pool's common queue, without a call to the group. Raises if the name is not valid."""
    if type(name).__name__ == "ScopedName":  # this package imports nothing of the client's internals
        raise TypeError(f"a named Executor works only in the process's own group, so it cannot have {name!r}")
    if not isinstance(name, str):
        raise TypeError(f"name must be a str, not {type(name).__name__}")
    if not name:
        raise ValueError("name must not be empty")
    return Queue(name=f"futures.{name}", max_deliveries=1, redeliver=False)


def open_invitations(name: str) -> Queue[bytes]:
    """Returns a pool's queue of invitations. Its name is that of no other pool's common queue."""
    return Queue(INVITATIONS_MAX, name=f"futures-help.{name}", redeliver=False)


class AddressedBatch(NamedTuple):
    """A batch, with the address for its reports."""

    address: bytes
    batch: CallBatch
    owner: str | None = None
    """The id of the submitter, if that has workers of its own."""

    def as_item(self) -> tuple[object, ...]:
        """Returns the queue item for this batch. `parse_item` reads it."""
        address, batch, owner = self
        fields = {"owner": owner, "lost_attempts": batch.lost_attempts, "shared_bytes": _shared_bytes(batch.calls)}
        if any(fields.values()):
            address += b"\n" + json.dumps(fields).encode()
        return address, batch.number, batch.calls, batch.time_limit, batch.folder


def _shared_bytes(calls: list[EncodedCall]) -> int:
    """Returns the length of the start that all calls share; 0 if there is none, or only one call."""
    first, *others = calls
    if not others or not isinstance(first, SplitCall):
        return 0
    is_shared = all(isinstance(call, SplitCall) and call.start == first.start for call in others)
    return len(first.start) if is_shared else 0


def parse_item(item: object) -> AddressedBatch | None:
    """Returns the batch in an item of a pool's queue. For any other item, logs a warning and returns None."""
    match item:
        case (bytes(address), int(number), list(calls), int() | float() | None as time_limit, str(folder)):
            batch = CallBatch(number, calls, time_limit, folder)
            if not address.endswith(b"}"):
                return AddressedBatch(address, batch)
            address, _, line = address.rpartition(b"\n")
            fields = json.loads(line)
            if shared_bytes := fields["shared_bytes"]:  # so that the runner's pipe also carries the callable only once
                start = calls[0][:shared_bytes]
                batch = batch._replace(calls=[SplitCall(start, call[shared_bytes:]) for call in calls])
            attempts = tuple(CallAttempt(*attempt) for attempt in fields["lost_attempts"])
            return AddressedBatch(address, batch._replace(lost_attempts=attempts), fields["owner"])
        case _:
            log_warning("dropped an item of a pool's queue that no Executor has put there")
            return None


def put_report(reports: Queue[object], report: BatchReport) -> None:
    """Sends a report. If it is too large its outcomes go singly, and one that is too large itself becomes an error."""
    try:
        reports.put(tuple(report))
    except LimitExceeded as error:
        match report.outcomes:
            case []:
                raise
            case [(index, _, _)]:
                reports.put(tuple(report._replace(outcomes=[(index, RAISED, encode_error(error))])))
            case outcomes:
                for outcome in outcomes:
                    put_report(reports, report._replace(outcomes=[outcome]))
