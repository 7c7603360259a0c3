# SPDX-License-Identifier: Apache-2.0
"""Opens and closes the shared call logs of busy queues.

A *shared call log* is a file in which the embedded group's clients call one queue without a round trip to the replica.
`dthreading/wire/call_log.py` explains the mechanism. When the replica closes a file, it logs the net effect of the
file's records as one entry.

While a queue's file is open, the replicated state of that queue is out of date. Suppose that a worker has taken a job
in the file, and is killed. If the end of its session were logged now, the queue would not know that a task is lost, and
the file's entry would later give a task to a session that no longer exists.

Invariant: **no command that reads or changes a queue's items or tasks is logged between the opening of its file and the
file's entry.** Two rules keep it:

- A file is opened only when every command is applied and written, and nothing but a new command can change the queue.
- Every command reaches the log through `CallLogs.queued`, which first closes the files that the command may affect, and
  queues their entries. A read does the same. A command affects all files, unless it is in `_HARMLESS`, or
  `_affected_files` can tell which objects it uses. So a new kind of command is safe by default.

A closed file is removed only after its entry is written. If the replica is killed before that, its successor logs the
file again, and the queue ignores an entry that it has already applied.

A file is only an optimisation, and one that is closed after a few records costs more than it saves. So a queue goes
through these steps, of which `_QueueUsage` keeps track:

1. `_count` counts its ordinary calls, and adds it to `_wanted` once it is busy.
2. `on_written` opens its file, at the next moment at which every command is applied and written.
3. A command or a read closes the file, or `tick` does when its time is up.
4. `_plan_next` judges by the number of records whether the queue gets another file at once, or goes back to step 1.

This module does no I/O. The daemon and the simulator each provide a `CallLogFolder`.
"""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from dthreading.wire import messages as wire
from dthreading.wire.call_log import OPERATIONS, Replay, file_name, member_key
from dthreading.wire.kinds.containers import TRANSACT
from dthreading.wire.kinds.primitives import DELETE
from dthreading.wire.kinds.queue_items import BATCH_ITEMS_MAX
from dthreading.wire.versions import CALL_LOGS_SINCE
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.machine.sessions import handles_of
from replicas.objects.base import Refused
from replicas.objects.owners import expects_permanence
from replicas.objects.queues.call_logs import entry_of, may_have_call_log, stamp_of, start_of, uses_only_basic_features
from replicas.objects.queues.simple_queue import SimpleQueue
from replicas.replica.clients.client_table import ClientTable
from replicas.replica.clients.quotas import Quotas

BUSY_CALLS: Final = 16
"""A queue is *busy* after this many calls without a pause. A file that gets fewer records than this is *useless*."""

PAUSE_MS: Final = 6
"""A gap of at least this length between two calls of a queue is a *pause*."""

SLOW_FACTOR: Final = 4
"""A queue whose calls have pauses gets a file too, but needs this many times as many calls. On a loaded machine, even
the calls of a busy program have pauses.
"""

BUSY_CALLS_MAX: Final = 512
"""After useless files, a queue needs twice as many calls for the next one, but never more than this."""

TRIES: Final = 8
"""How many useless files in a row are replaced at once.

A useless file does not prove that the queue is slow. Each client may have had an ordinary call under way when a file
opened, and each such call closes one file early.
"""

OPEN_MAX: Final = 64
"""The most open files. Each takes a descriptor."""

FOOTPRINT_MAX: Final = 4 * 1024 * 1024
"""The most memory that one file's entry may add to the state.

A put in a file cannot be refused for a quota. So a file is opened only if the group's quota has this much room for it,
and for each file that is open already.
"""

FIRST_ITEMS_MIN: Final = 32
"""The fewest waiting items that are copied into a new file. The usual number is four times what the last file
delivered.
"""

OPEN_MS: Final = 200
"""How long a file stays open, which is how old the figures in metrics and the search for deadlocks may be."""

CHECKS: Final = 10
"""How often a *watched* file is checked for its first record before it is closed empty.

A file is watched if getters or putters are parked at its queue. Suppose that a get is parked, and a producer puts an
item in the file. Only the file's entry can give that item to the getter, who should not have to wait for `OPEN_MS`. So
`tick` checks the file each millisecond, and closes it as soon as it has a record.

The limit is a number of checks and not a time, so that it stretches when a loaded machine delays all processes.
"""

HANDLES_MAX: Final = 1024
"""How many handles are remembered for a queue that gets no file. Otherwise short sessions would pile up for ever."""

FORGET_MS: Final = 10_000
"""How often the statistics of queues that are no longer called are dropped."""

_HARMLESS: Final = log_commands.prefixes_of(
    wire.Acknowledge, wire.Open, wire.Resume, log_commands.Time, log_commands.Hears, log_commands.Ran,
    log_commands.SteadyClock,
)  # fmt: skip
"""The encoded prefixes of the commands that change no item or task of a queue for which `_may_open` holds.

A `Time` entry can drop a finished run's objects. But whoever has attached a queue has joined its run, and the end of
that session closes the file first.
"""


class CallLogFolder(Protocol):
    """The folder of the shared call logs. Its files outlast a kill of the replica."""

    def names(self) -> list[str]:
        """Returns the names of all files."""

    def create(self, name: str, start: bytes) -> bool:
        """Makes a file appear with that content, in one step. Returns False if that has failed."""

    def read(self, name: str, count: int, offset: int) -> bytes:
        """Returns up to `count` bytes."""

    def close(self, name: str) -> None:
        """Extends the file with zeros to `FILE_BYTES`. A record that is appended later is past the end, and is void."""

    def remove(self, name: str) -> None:
        """Removes a closed file."""


@dataclass(slots=True, eq=False)
class _QueueUsage:
    """The recent calls of one queue, and its open file. None of this is part of the replicated state."""

    queue: SimpleQueue
    file: str
    """The name that the queue's file has whenever it is open."""
    called_ms: int = 0
    """When the queue was last called, or its file was last closed."""
    handles: dict[tuple[int, int], None] = field(default_factory=dict)
    """The sessions and handles that have made calls of `OPERATIONS`, as an ordered set."""
    calls: int = 0
    """The number of those calls since the last file."""
    quick_calls: int = 0
    """The number of those calls since the last pause."""
    calls_needed: int = BUSY_CALLS
    """The value of `calls` at which the queue gets a file. `_plan_next` raises it if files have not paid off."""
    useless_files: int = 0
    """The number of useless files in a row, since `_plan_next` has last set `calls_needed`."""
    first_items: int = FIRST_ITEMS_MIN
    """How many waiting items the next file may begin with."""
    # `_try_open` sets the rest for each file.
    until_ms: int = 0
    """When `tick` closes the file at the latest."""
    checks_left: int = 0
    """Counts down from `CHECKS` while a watched file has no record. It stays at `CHECKS` for any other file."""
    watched_offset: int = 0
    """Where the first record will appear if the file is watched, and otherwise 0."""


class _GuardedCommands(deque[bytes]):
    """A leader's next proposals. The function `before` is called with each command before that is queued."""

    before: Callable[[bytes], None]

    def append(self, body: bytes) -> None:
        self.before(body)
        deque.append(self, body)

    def extend(self, bodies: Iterable[bytes]) -> None:
        for body in bodies:
            self.append(body)


class CallLogs:
    """The shared call logs of a group's only replica.

    Args:
        files: the folder.
        machine: the state. Only a peer's snapshot replaces it, and no file is opened once there are peers.

    """

    def __init__(self, files: CallLogFolder, machine: Machine, clients: ClientTable, quotas: Quotas) -> None:
        self._files = files
        self._machine = machine
        self._clients = clients
        self._quotas = quotas
        self.queued = _GuardedCommands()
        """The replica's queue of commands for the log."""
        self.queued.before = self._before_command
        self.open: dict[str, _QueueUsage] = {}
        """By file name, the queues whose files are open."""
        self._closed: list[str] = []
        """The closed files, which stay in the folder until their entries are written."""
        self._wanted: dict[_QueueUsage, None] = {}
        """The queues for which the next `on_written` tries to open a file, as an ordered set."""
        self._usages: dict[object, _QueueUsage] = {}
        """The usage of each queue that was called recently."""
        self._now_ms = 0
        self._forget_ms = 0
        """When `tick` next drops the usage of queues that are no longer called."""

    # --- closing

    def _before_command(self, body: bytes) -> None:
        """Closes the files that a command may affect, so that their entries are queued ahead of it."""
        call = self._clients.decoded_call(body)
        if call is not None:
            self.before_call(call)
        elif self.open and not body.startswith(_HARMLESS):
            self._close_each(self._affected_files(log_commands.decode_or_none(body)))

    def before_call(self, call: wire.Call) -> None:
        """Closes the files that a call concerns, and counts the call.

        A read never enters `queued`, so the leader calls this for it directly. The read must then wait until all that
        is in `queued` is applied, or it would miss the calls that were made in the file.
        """
        if self.open:
            self._close_each(self._affected_files(call))
        if call.operation in OPERATIONS and (session := self._machine.sessions.get(call.session)) is not None:
            queue = session.handles.get(call.handle)
            if may_have_call_log(queue):
                self._count(queue, call)

    def _affected_files(self, command: log_commands.Logged | None) -> list[_QueueUsage]:
        """Returns the open files whose queues the command may read or change.

        The state does not show the commands that are queued before this one. But a handle that one of them attaches, or
        a call that one of them parks, has closed its queue's file already.
        """
        everything = list(self.open.values())
        if not isinstance(command, wire.Attach | wire.Call | wire.Detach | wire.Withdraw):
            return everything
        session = self._machine.sessions.get(command.session)
        if session is None:
            return everything
        objects: list[object] = []
        if isinstance(command, wire.Attach):
            if not command.handle:  # this is a client's note about its process, which may end a session
                return everything
            objects += [usage.queue for usage in everything if usage.queue.name == command.name]
            objects.append(session.handles.get(command.detaches))
        elif isinstance(command, wire.Detach):
            objects.append(session.handles.get(command.handle))
        elif isinstance(command, wire.Call):
            objects += map(session.handles.get, handles_of(command))
            # A deletion names its object in its arguments, and a call repeats the attachment of a refused handle.
            if command.operation == DELETE or Refused in map(type, objects):
                return everything
        elif (record := session.call_slots.get(command.call_slot)) is not None:
            # A `Withdraw` concerns the object whose answer it may undo, and each object at which its call is parked.
            objects.append(record.subject)
            if (waiter := record.waiter) is not None:
                objects += [each.owner for each in (waiter, *(waiter.twins or ()))]
        return [usage for usage in everything if usage.queue in objects]

    def close_all(self) -> None:
        """Closes all files, so that the state is up to date once the queued commands are applied."""
        self._close_each(list(self.open.values()))

    def _close_each(self, usages: list[_QueueUsage]) -> None:
        for usage in usages:
            del self.open[usage.file]
            replay = self._close(usage.file)
            assert replay is not None
            assert replay.start.stamp == stamp_of(usage.queue), "a queue has changed while its call log was open"
            self._plan_next(usage, replay)

    def _close(self, file: str) -> Replay | None:
        """Closes a file, and queues its entry if it has any effect. Returns None if its start is damaged.

        The file is closed before it is replayed. In the other order, a client could append a record that counts for the
        client, but is missing from the entry.

        The entry is appended with the method of `deque` itself. Otherwise `_before_command` would take it for a command
        that affects all files, and close the others too.
        """
        self._files.close(file)
        self._closed.append(file)
        try:
            replay = Replay(partial(self._files.read, file))
        except ValueError:
            return None
        replay.catch_up()
        if replay.putters or replay.taken or replay.done:
            deque.append(self.queued, log_commands.codec.encode(entry_of(replay)))
        return replay

    def start_leading(self) -> None:
        """Closes every file in the folder, and queues its entry. The queue of commands must be empty.

        The files are those of a killed predecessor, or this replica's own, whose entries it has just dropped.
        """
        self.open.clear()
        self._closed.clear()
        for file in self._files.names():
            self._close(file)

    def tick(self, now_ms: int) -> None:
        """Closes the files whose time is up, and those with records for which calls wait."""
        if now_ms == self._now_ms:
            return
        self._now_ms = now_ms
        if self.open:
            self._close_each([usage for usage in self.open.values() if self._check(usage)])
        if now_ms >= self._forget_ms:
            self._forget_ms = now_ms + FORGET_MS
            self._usages = {each.queue: each for each in self._usages.values() if each.called_ms > now_ms - FORGET_MS}

    def _check(self, usage: _QueueUsage) -> bool:
        """Counts one check of an open file, and returns whether the file is to be closed now."""
        if usage.watched_offset:
            if self._files.read(usage.file, 1, usage.watched_offset):
                return True
            usage.checks_left -= 1
            if not usage.checks_left:
                usage.until_ms = self._now_ms
        return self._now_ms >= usage.until_ms

    @property
    def wake_ms(self) -> int:
        """When `tick` is due. A file must be open."""
        return min(self._now_ms + 1 if usage.watched_offset else usage.until_ms for usage in self.open.values())

    # --- which queues are busy

    def _count(self, queue: SimpleQueue, call: wire.Call) -> None:
        """Counts a call, and asks for a file once the queue is busy."""
        usage = self._usages.get(queue)
        if usage is None:
            usage = self._usages[queue] = _QueueUsage(queue, file_name(queue.namespace, queue.name))
        usage.handles[call.session, call.handle] = None
        usage.calls += 1
        usage.quick_calls = usage.quick_calls + 1 if self._now_ms - usage.called_ms < PAUSE_MS else 1
        usage.called_ms = self._now_ms
        if usage.calls >= usage.calls_needed * (1 if usage.quick_calls >= BUSY_CALLS else SLOW_FACTOR):
            self._wanted[usage] = None

    def _plan_next(self, usage: _QueueUsage, replay: Replay) -> None:
        """Decides whether a closed file gets a successor at once.

        - A useful file does.
        - A useless file does too, up to `TRIES` times in a row, since a stray call may have closed it early.
        - After more useless files, or one that shows the queue to be slow, the queue goes back to ordinary calls. It
          then needs twice as many of them for its next file.
        - A file that has stayed empty until its time was up gets no successor, since the queue has fallen idle.
        """
        records = len(replay.putters) + replay.taken + sum(replay.done.values())
        usage.calls, usage.called_ms = 0, self._now_ms
        usage.first_items = min(max(FIRST_ITEMS_MIN, 4 * replay.taken), BATCH_ITEMS_MAX)
        # A watched file is closed as soon as a check finds a record, so fewer records make it useful.
        if records >= (BUSY_CALLS // 4 if usage.watched_offset else BUSY_CALLS):
            usage.useless_files, usage.calls_needed = 0, BUSY_CALLS
        else:
            usage.useless_files += 1
        # The checks are at least a millisecond apart. So if `PAUSE_MS` of them have found a watched file empty, the
        # queue has paused. No stray call is to blame, and further tries would only wake this replica each millisecond.
        is_slow = usage.useless_files and usage.checks_left <= CHECKS - PAUSE_MS
        if is_slow or usage.useless_files > TRIES:
            usage.useless_files, usage.calls_needed = 0, min(2 * usage.calls_needed, BUSY_CALLS_MAX)
        elif records or self._now_ms < usage.until_ms:  # otherwise the queue has fallen idle
            self._wanted[usage] = None

    # --- opening

    @property
    def awaits_write(self) -> bool:
        """Whether `on_written` has anything to do."""
        return bool(self._closed or self._wanted)

    def on_written(self, *, is_alone: bool) -> None:
        """Removes the closed files and opens new ones. All commands must be applied, and must survive a kill.

        `is_alone` says that this replica is the group's only one, and is not about to stop.
        """
        while self._closed:
            self._files.remove(self._closed.pop())
        wanted, self._wanted = self._wanted, {}
        for usage in wanted:
            if not (is_alone and self._may_open(usage) and self._try_open(usage)):
                usage.calls = 0  # so the checks are not repeated for each call
                if len(usage.handles) > HANDLES_MAX:
                    usage.handles.clear()

    def _may_open(self, usage: _QueueUsage) -> bool:
        """Returns whether only a new command can change the queue, and the limits allow another file."""
        machine, queue = self._machine, usage.queue
        if machine.limits.machine_version < CALL_LOGS_SINCE or len(self.open) >= OPEN_MAX or usage.file in self.open:
            return False
        if machine.numbered(queue.number) is not queue or not uses_only_basic_features(queue):
            return False
        # A transaction that waits at another object may change this queue during any entry.
        return not any(
            waiter.operation.name == TRANSACT and queue in session.handles.values()
            for session in machine.sessions.values()
            for waiter in session.waits.values()
        )

    def _try_open(self, usage: _QueueUsage) -> bool:
        """Creates the queue's file, and returns whether that has succeeded.

        The file's *members*, who alone may use it, are the queue's recent callers that are far from their quotas.
        """
        machine, queue = self._machine, usage.queue
        members = []
        for number, handle in list(usage.handles):
            session = machine.sessions.get(number)
            # A handle that expects a permanent queue must have its puts refused, which a file cannot do.
            if session is None or session.handles.get(handle) is not queue or expects_permanence(queue, handle):
                del usage.handles[number, handle]
            elif self._quotas.is_far_from_limits(machine, session, queue, (len(self.open) + 1) * FOOTPRINT_MAX):
                members.append(member_key(number, session.nonce, handle))
        start = start_of(queue, machine.applied, members, usage.first_items) if members else None
        if start is None or not self._files.create(usage.file, encoded := start.encode()):
            return False
        usage.watched_offset = len(encoded) if start.has_getters or start.has_putters else 0
        usage.until_ms = self._now_ms + OPEN_MS
        usage.checks_left = CHECKS
        self.open[usage.file] = usage
        return True


def command_queue(
    files: CallLogFolder | None, machine: Machine, clients: ClientTable, quotas: Quotas
) -> tuple[deque[bytes], CallLogs | None]:
    """Returns a replica's queue of commands for the log, and the call logs that guard it if there is a folder."""
    if files is None:
        return deque(), None
    call_logs = CallLogs(files, machine, clients, quotas)
    return call_logs.queued, call_logs
