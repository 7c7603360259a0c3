# SPDX-License-Identifier: Apache-2.0
"""Writes the log in batches: records that arrive during one sync go to the disk together in the next (group commit).

A replica must not acknowledge an entry before it is durable. Otherwise the leader could count that acknowledgement,
answer its client, and lose the entry in a power cut. So each batch carries the messages that depend on it, and these
leave only when the batch and all earlier ones are durable. At most one sync is in flight, so batches reach the disk in
order.

A sync in the event loop stops all other work, whereas a sync on the log's thread costs more CPU time. So a replica
normally syncs in the loop, and uses the thread for a while after a long sync. All callers wait for the leader, so a
leader also uses the thread if its syncs are steadily slow, as on a network disk.
"""

from functools import partial
from typing import Final
lazy import asyncio
lazy from collections.abc import Callable

from replicas.daemon.disk.io_thread import JobThread
from replicas.daemon.process.clocks import Durations
from replicas.storage.files import StorageFailed
lazy from replicas.paxos.values import Record
lazy from replicas.replica.peer_messages import PeerMessage
lazy from replicas.storage import MemoryStorage, Storage

SLOW_S: Final = 0.010
"""A sync longer than this moves the writing to a thread, since a blocked loop answers no heartbeat.

It is a twentieth of the heartbeat interval. Shorter delays often come from the scheduler of a busy machine, where the
thread would only add cost.
"""

SLOW_FOR_S: Final = 1000.0
"""How long the writing stays on the thread after a sync that took one second.

With a much shorter period, a disk that hangs every ten minutes would cause an election each time. The period scales
with the square of the sync's duration (0.1 s after 10 ms, 10 s after 100 ms): a short delay does little harm, and the
thread costs a third more CPU.
"""

LEADER_SLOW_S: Final = 0.0005
"""A leader of several replicas writes on the thread if each of its last `LEADER_SYNCS` syncs in the loop took longer.

While its loop syncs, it answers no release or read, sends no Accept and sees no acknowledgement. A follower stays in
the loop, since callers wait for its sync, and the thread would lengthen that. Syncs on the thread are not judged, since
their times include waits for the GIL.
"""

LEADER_SYNCS: Final = 32
"""The number of slow syncs in a row that shows a slow disk, and not just the scheduler of a busy machine."""

LEADER_SLOW_FOR_S: Final = 1.0
"""How long such a leader writes on the thread, before it tries one sync in the loop again."""

HANGS_S: Final = 5.0
"""A sync that takes this long is reported as a problem. A disk that is merely slow takes a second or two."""


type _Messages = list[tuple[int, PeerMessage]]
"""Messages that wait for a sync, each with the id of its recipient."""


class LogWriter:
    """Collects records with `add`, and writes them as one batch with `flush`.

    Args:
        log: where records go; None keeps nothing (memory only), and everything counts as durable at once.
        synced: called in the loop with a batch's number, or 0 if it had no records, and the messages that waited.
        failed: called in the loop, once, when the disk fails; nothing is written after that.
        leads: says whether this replica leads others.

    """

    def __init__(
        self,
        log: Storage | MemoryStorage | None,
        loop: asyncio.AbstractEventLoop,
        synced: Callable[[int, _Messages], None],
        failed: Callable[[StorageFailed], None],
        leads: Callable[[], bool] = lambda: False,
    ) -> None:
        self._log = log
        self._loop = loop
        self._synced = synced
        self._failed = failed
        self._leads = leads
        self._syncs_slow_for_leader = 0  # how many of the latest syncs in the loop took over `LEADER_SLOW_S`
        self._slow_for_all_until_s = 0.0  # the value that `slow_until_s` would have on a follower
        self._is_writing_as_leader = False  # whether a follower would have made the thread's last sync in the loop
        # The next batch: its records, the core's number for the latest of them or else 0, and the messages that wait.
        self._records: list[Record] = []
        self._number = 0
        self._messages: _Messages = []
        # Invariant: while _writing is set, the thread owns the log and nobody else touches it.
        self._writing = False
        self._writing_since_s = 0.0
        self.broken = False
        """Whether a write has failed. Nothing is written after that."""
        self.timed = False
        """Whether syncs in the loop are recorded in `took`. That costs time, so a reader of `took` has to set this."""
        self.took = Durations()
        """The durations of the syncs."""
        self.slow_until_s = 0.0
        """The time, by the loop's clock, until which batches are written on the thread."""
        self._worker = JobThread("dthreading-log", loop, self._give_up)

    @property
    def idle(self) -> bool:
        """Whether all records that were added are durable, and no message waits."""
        return not (self._writing or self._records or self._messages)

    @property
    def hangs(self) -> bool:
        """Whether a sync on the thread has lasted `HANGS_S`. During a sync in the loop, nobody could ask."""
        return self._writing and self._loop.time() - self._writing_since_s > HANGS_S

    def take_leader_hang(self) -> bool:
        """Returns True, once, if the sync `hangs`, and is on the thread only because this replica was the leader."""
        if not (self._is_writing_as_leader and self.hangs):
            return False
        self._is_writing_as_leader = False
        return True

    def add(self, number: int, records: list[Record], messages: _Messages) -> None:
        """Queues records, and the messages that may be sent once all records so far are durable.

        `number` is the core's number for the records, and is ignored if there are none.
        """
        if records:
            assert number > self._number
            self._number = number
            self._records += records
        self._messages += messages

    def flush(self, *, in_thread: bool = False) -> bool:
        """Writes the queued batch. During another write it does nothing: call it again after `synced`.

        A fast disk is synced in the calling thread, since two thread switches and a wake-up of the loop cost more than
        the sync. Meanwhile new commands wait in the sockets. `in_thread` forces the use of the thread, for a batch that
        nobody waits for.

        Returns:
            whether a batch was made durable before the return.

        """
        records, number, messages = self._records, self._number, self._messages
        if not (records or messages) or self._writing or self.broken:
            return False
        self._records, self._number, self._messages = [], 0, []
        if records and self._log is not None:
            began_s = self._loop.time()
            if in_thread or began_s < self.slow_until_s:
                self._writing = True
                self._writing_since_s = began_s
                self._is_writing_as_leader = not in_thread and began_s >= self._slow_for_all_until_s
                self._worker.submit(partial(self._write, records, number, messages))
                return False
            try:
                self._log.sync(records)
            except StorageFailed as error:
                self._give_up(error)
                return False
            took_s = self._loop.time() - began_s
            if self.timed:
                self.took.add(took_s)
            if took_s > LEADER_SLOW_S:
                self._note_slow_sync(began_s + took_s, took_s)
            else:
                self._syncs_slow_for_leader = 0
        self._synced(number, messages)
        return True

    def close(self) -> None:
        """Ends the thread. Call it when `idle`, or when the process gives up."""
        self._worker.close()

    def _note_slow_sync(self, ended_s: float, took_s: float) -> None:
        """Decides whether, and for how long, the next batches are written on the thread."""
        if took_s > SLOW_S:
            self.slow_until_s = ended_s + SLOW_FOR_S * took_s**2
            self._slow_for_all_until_s = self.slow_until_s
        self._syncs_slow_for_leader += 1
        if self._syncs_slow_for_leader >= LEADER_SYNCS and self._leads():
            self.slow_until_s = max(self.slow_until_s, ended_s + LEADER_SLOW_FOR_S)

    def _write(self, records: list[Record], number: int, messages: _Messages) -> None:
        """Syncs the batch, and reports that to the loop. Runs on the thread."""
        assert self._log is not None
        began_s = self._loop.time()
        self._log.sync(records)
        self._loop.call_soon_threadsafe(self._written, number, messages, self._loop.time() - began_s)

    def _written(self, number: int, messages: _Messages, took_s: float) -> None:
        """Runs in the loop when the thread has synced a batch, and releases the batch's messages."""
        self.took.add(took_s)
        self._writing = False
        if not self.broken:
            self._synced(number, messages)

    def _give_up(self, error: Exception) -> None:
        """Stops all writing after an error, and reports the error."""
        # A sync that failed may have lost pages that a second one would report as written: it is never tried again.
        self.broken = True
        if not isinstance(error, StorageFailed):  # a bug, which ends the process as it would have in the loop
            raise RuntimeError("writing the log failed") from error  # noqa: TRY004 - not a TypeError
        self._failed(error)
