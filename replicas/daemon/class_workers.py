# SPDX-License-Identifier: Apache-2.0
"""Starts and supervises the *workers*: the processes that run the methods of users' classes (`replicas/classes`).

A user's method may loop for ever, fill the memory or crash the interpreter, so it never runs in the replica's own
process. The core asks `Workers` to start a worker, to send it a message, or to stop it. Each `_Process` exchanges those
messages over pipes, logs what its worker prints, and kills the worker if a call exceeds the limit on time or memory.

A worker that hangs or has crashed cannot say which call is to blame. So it records each call on its *board*, a few
bytes of shared memory that the replica can read at any time.

A *load id* identifies one object while it is in one worker. A `Key` identifies a call, and `MAKING` is the key of an
object's construction. The reason in a `WorkerFailed` is shown after the name of the call, so it begins with a verb.
"""

import asyncio
import contextlib
import logging
import mmap
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterable
from subprocess import TimeoutExpired
from typing import Final, NamedTuple

from dthreading._system.modules.installation import is_replaced
from dthreading._system.platforms import POLLIN
from dthreading._system.process_trees import reap_children
from dthreading.wire.messages import NOTICE, QueryAnswer
from replicas.classes import worker_system
from replicas.classes.worker_messages import (
    BOARD,
    MAKING,
    PIPE_FORMAT,
    READ_BYTES,
    Done,
    Key,
    WorkerFailed,
    frame,
    frames,
)
from replicas.daemon.capacity import killing_limit_mb, may_end_calls, used_mb
from replicas.daemon.process.log_output import LogLimiter, log
from replicas.daemon.process.loop import Loop
from replicas.daemon.process.memory_files import memory_file
from replicas.replica.core import Replica
from replicas.replica.output import StartWorker, StopWorker, WorkerRequest

# --- starting a worker

UNKNOWN_FORMAT: Final = 76
"""The exit status of a worker that does not serve its leader's format. It is EX_PROTOCOL of sysexits.h."""

WORKER_SOURCE: Final = (
    "import sys; _, pipe_format, commands, results, board, count, *paths = sys.argv;"
    " sys.path[:0] = paths[: int(count)];"
    " from replicas.classes import worker_messages; from replicas.classes.worker_process import main;"
    " is_served = int(pipe_format) in worker_messages.SERVED_FORMATS;"
    f" is_served or sys.exit({UNKNOWN_FORMAT}); del sys.path[: int(count)];"
    " main(int(commands), int(results), int(board), paths[int(count) :])"
)
"""The worker's program. It imports our code from the first `count` paths, and users' code from the rest.

It is the leader's part of the worker, and so the place to check that the installed code serves the leader's format.
"""


class LaunchedWorker(NamedTuple):
    """A worker's process, and the replica's ends of its files.

    Each direction has its own pipe, since a socket's reader is also woken when the other end reads.
    """

    process: subprocess.Popen[bytes]
    kill_tree: Callable[[], None]
    """Kills the process and its descendants."""
    board: mmap.mmap
    """The shared memory in which the worker records the call that it is running."""
    output: worker_system.WorkerPipe
    """The worker's standard output and standard error."""
    results: worker_system.WorkerPipe
    commands: worker_system.WorkerPipe
    files: contextlib.ExitStack
    """Closes the board and the pipes."""


def launch(environment: tuple[str, ...], pipe_format: int) -> LaunchedWorker:
    """Starts a worker. `environment` is the interpreter to prefer followed by its import paths, or empty.

    `pipe_format` is the leader's `worker_messages.PIPE_FORMAT`.

    Raises:
        OSError: the process or its files cannot be created.

    """
    # The worker's ends of the files are closed here in any case, and ours only if it cannot be started.
    with contextlib.ExitStack() as theirs, contextlib.ExitStack() as ours:
        commands, to_worker = _pipe(reader=theirs, writer=ours)
        from_worker, results = _pipe(reader=ours, writer=theirs)
        board_file = memory_file()
        theirs.callback(os.close, board_file)
        os.ftruncate(board_file, BOARD.size)
        board = ours.enter_context(mmap.mmap(board_file, BOARD.size))
        inherited = [worker_system.inheritable(descriptor) for descriptor in (commands, results, board_file)]
        process, kill_tree = worker_system.start(
            _command_line(environment, [pipe_format, *inherited]),
            inherited,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=_worker_variables(),
        )
        assert process.stdout is not None
        output = ours.enter_context(process.stdout).fileno()
        return LaunchedWorker(
            process,
            kill_tree,
            board,
            output=worker_system.selectable(output, "rb", ours),
            results=worker_system.selectable(from_worker, "rb", ours),
            commands=worker_system.selectable(to_worker, "wb", ours),
            files=ours.pop_all(),  # must come last, since `selectable` may add to the stack
        )


def _command_line(environment: tuple[str, ...], numbers: list[int]) -> list[str]:
    """The command that runs `WORKER_SOURCE`, with our own interpreter if the preferred one is not executable.

    `numbers` are the format and the inherited files.
    """
    python = sys.executable
    user_paths: list[str] = []
    if environment and os.access(environment[0], os.X_OK):
        python, *user_paths = environment
    own_paths = [path for path in sys.path if path]
    if python != sys.executable:  # another interpreter has its own standard library
        # This drops all else under the prefix too. If our code is there, that interpreter needs its own copy.
        own_paths = [path for path in own_paths if not path.startswith(sys.base_prefix)]
    if not user_paths:
        user_paths = own_paths
    return [python, "-P", "-c", WORKER_SOURCE, *map(str, numbers), str(len(own_paths)), *own_paths, *user_paths]


def _worker_variables() -> dict[str, str]:
    """A worker's environment variables. Users' code gets neither the server's settings nor its socket to systemd."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("DTHREADING_", "NOTIFY_"))}
    variables.pop("PYTHON_LAZY_IMPORTS", None)  # `WORKER_SOURCE` must import our code before it removes those paths
    # With a fixed seed, sets of strings iterate in the same order on all replicas.
    return {**variables, "PYTHONHASHSEED": "0"}


def _pipe(reader: contextlib.ExitStack, writer: contextlib.ExitStack) -> tuple[int, int]:
    """A pipe, each end of which is closed by its exit stack."""
    read_end, write_end = os.pipe()
    reader.callback(os.close, read_end)
    writer.callback(os.close, write_end)
    return read_end, write_end


# --- watching a worker's memory

MARGIN_MB: Final = 24
"""How far below the limit a call is ended. It covers the time until the kill, and the kernel's own memory."""

FILLING_MB_PER_S: Final = 4000
"""How fast a method may fill memory. The next check comes before it can have filled what is left."""

CHECK_S_MIN: Final = 0.003
"""The shortest pause between two checks, so that they leave the replica time for its work."""

CHECK_S_MAX: Final = 0.5
"""The longest pause between two checks."""

LIMIT_S: Final = 0.02
"""How long the limit is used before it is read again, since an operator may set or change it at any time."""

IDLE_S: Final = 1.0
"""How long the checks go on without a running call, since the worker may not have read its next one yet."""


class MemoryWatch:
    """Notices that a worker's call is about to reach the memory limit of the replica's control group.

    The kernel would kill the worker at that limit, and Kubernetes and systemd may then end the replica too. No value of
    `RLIMIT_DATA` can prevent that, since it also counts memory that is only reserved. So the resident memory of the
    replica and its workers is polled while one has work. That is a race, which a very fast method can win.

    The watch polls the worker `pid` from each `start` until the worker is idle, and calls `on_full` if the call has to
    be ended. `all_watches` returns the watches of all the replica's workers. They share the limit, and only the call
    that has grown most is ended.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        pid: int,
        activity: Callable[[], _Activity],
        on_full: Callable[[], None],
        all_watches: Callable[[], Iterable[MemoryWatch]],
    ) -> None:
        self._loop = loop
        self._pid = pid
        self._activity = activity
        self._on_full = on_full
        self._all_watches = all_watches
        self._limit_mb: int | None = None
        self._limit_due_s = 0.0
        self._is_closed = False
        self._timer: asyncio.TimerHandle | None = None
        self._until_s = 0.0
        self._initial_mb = 0
        """The worker's memory when it was last idle for `IDLE_S`, or had just started."""

    def start(self) -> None:
        """Begins or prolongs the polling. Call it when the worker gets work, or is found running."""
        self._read_limit_if_due()
        if self._limit_mb is None:
            return
        self._until_s = self._loop.time() + IDLE_S
        if self._timer is None:
            self._initial_mb = used_mb(self._pid)
            self._timer = self._loop.call_later(CHECK_S_MIN, self._check)

    def _read_limit_if_due(self) -> None:
        if not self._is_closed and self._loop.time() >= self._limit_due_s:
            self._limit_due_s = self._loop.time() + LIMIT_S
            self._limit_mb = killing_limit_mb()

    def close(self) -> None:
        self._is_closed = True
        self._limit_mb = None
        if self._timer is not None:
            self._timer.cancel()

    def worker_mb(self) -> int:
        return used_mb(self._pid)

    def growth_mb(self) -> int:
        """Returns how much the worker has grown during its present work, or 0 unless a call is running."""
        return self.worker_mb() - self._initial_mb if self._activity().is_running else 0

    def _check(self) -> None:
        """Ends the call if it is filling the memory, and otherwise schedules the next check while there is work."""
        self._timer = None
        self._read_limit_if_due()
        worker_mb = self.worker_mb()
        others = [watch for watch in self._all_watches() if watch is not self]
        total_mb = worker_mb + used_mb(os.getpid()) + sum(other.worker_mb() for other in others)
        activity = self._activity()
        if activity.is_starting:
            self._initial_mb = worker_mb
        if activity.is_starting or activity.is_running:
            self._until_s = self._loop.time() + IDLE_S
        growth_mb = worker_mb - self._initial_mb
        # A worker that hardly grows may go on within the margin, as it must in a small or nearly full container.
        needed_mb = total_mb + min(growth_mb, MARGIN_MB)
        is_full = activity.is_running and growth_mb > 0 and self._exceeds_limit(needed_mb)
        if is_full and all(other.growth_mb() <= growth_mb for other in others):
            self._end_call_or_warn()
        elif self._limit_mb is not None and self._loop.time() < self._until_s:
            filling_s = (self._limit_mb - total_mb - MARGIN_MB) / FILLING_MB_PER_S
            self._timer = self._loop.call_later(min(max(filling_s, CHECK_S_MIN), CHECK_S_MAX), self._check)

    def _end_call_or_warn(self) -> None:
        if may_end_calls():
            self._on_full()
            return
        log.warning("a method has nearly filled the memory limit of %s MiB, and may be killed", self._limit_mb)
        self.close()  # one warning for each worker is enough

    def _exceeds_limit(self, needed_mb: int) -> bool:
        if self._limit_mb is not None and needed_mb > self._limit_mb:
            self._limit_mb = killing_limit_mb()  # an operator may have raised it
        return self._limit_mb is not None and needed_mb > self._limit_mb


# --- supervising the workers

METHOD_S_MAX: Final = 8
"""How long a method may take: less than a lease, which is how long the caller of a read waits."""

CONSTRUCTOR_FACTOR: Final = 8
"""How many times as long a constructor may take, since it imports the object's packages."""

POLL_S: Final = 0.5
"""How often a worker is checked. Time is counted in polls, so that suspending the machine kills no worker."""

LINES_PER_POLL_MAX: Final = 500
"""The most lines of a worker's output that are logged between two polls."""

LINE_BYTES_MAX: Final = 4096
"""How much of each of those lines is logged."""

EXIT_S: Final = 0.05
"""How long the loop blocks for a killed worker to exit."""

REAP_S: Final = 1.0
"""How often a replica that is a container's first process reaps orphans."""


_NO_LOAD: Final = 0
"""Stands for the load id while a worker is idle, and in a failure for which no single object is to blame."""

_WARNING_MARKS: Final = ("has failed: ", ": warning: ")
"""A worker prints these when a method without a caller raises, and when it may have misread stored state. Output is
plain text, so the words set the log level.
"""

_RESTART_ADVICE: Final = (
    ". The installed release of dthreading is not the one that the leader runs: restart that replica"
)

type _SlowCallHandler = Callable[[int, Key, int], None]
"""Takes the load id, the key of its call, and the milliseconds for which that call has been running."""


class _Activity(NamedTuple):
    """The contents of a worker's board at one moment: the worker is starting, is running a call, or is idle."""

    serial: int
    """Changes with each call; 0 before the first."""
    load_id: int
    key: Key

    @property
    def is_starting(self) -> bool:
        return not self.serial

    @property
    def is_running(self) -> bool:
        return self.load_id != _NO_LOAD

    @property
    def limit_s(self) -> int:
        """The time limit of the call."""
        if self.key == MAKING:
            return METHOD_S_MAX * CONSTRUCTOR_FACTOR
        return METHOD_S_MAX


class Workers:
    """The worker processes of one replica.

    Args:
        core: returns the replica, ready to be stepped; None once the daemon has halted.
        send: sends a message to the client at a connection.

    """

    def __init__(
        self, loop: Loop, core: Callable[[], Replica | None], send: Callable[[int, QueryAnswer], None]
    ) -> None:
        self._loop = loop
        self._wake_core = core
        self._send = send
        self._processes: dict[int, _Process] = {}
        self._limiter = LogLimiter()
        self._reap_timer: asyncio.TimerHandle | None = None
        if os.getpid() == 1:
            self._reap_orphans()

    def carry_out(self, requests: list[tuple[int, WorkerRequest]]) -> None:
        """Carries out the `ClassRunner`'s requests: to start a worker, send it a message, or kill it.

        Each request is for the worker with that number. All messages for one worker are written together.
        """
        for number, request in requests:
            if isinstance(request, StartWorker):
                self._start(number, request.environment)
            elif number not in self._processes:  # it could not be started, or was stopped
                continue
            elif isinstance(request, StopWorker):
                self._processes.pop(number).kill()
            else:
                self._processes[number].queue(frame(request))
        if requests:
            for process in self._processes.values():
                process.flush()

    def close(self) -> None:
        if self._reap_timer is not None:
            self._reap_timer.cancel()
        while self._processes:
            _, process = self._processes.popitem()
            process.kill()

    def _reap_orphans(self) -> None:
        """Reaps orphaned processes, as a container's first process has to.

        The workers are left out, since they are the only children whose exit status the replica needs.
        """
        reap_children(except_pids={process.pid for process in self._processes.values()})
        self._reap_timer = self._loop.call_later(REAP_S, self._reap_orphans)

    def _memory_watches(self) -> list[MemoryWatch]:
        return [process.memory_watch for process in self._processes.values() if not process.is_killed]

    def _warn_callers(self, core: Replica, done: Done) -> None:
        """Sends the warnings of a batch to those of its callers that are connected to this replica."""
        keys = [key for _, key, _ in done.steps] + [key for key, _ in done.seen]
        for session in {session for session, _, _ in keys}:
            if (connection := core.clients.connection(session)) is not None:
                for text in done.warnings:
                    self._send(connection, QueryAnswer(NOTICE, text))

    def _start(self, number: int, environment: tuple[str, ...]) -> None:
        """Starts the worker with that number. The core hears of a failure as it would of the worker's death."""

        def on_message(message: Done | WorkerFailed) -> None:
            if isinstance(message, WorkerFailed):
                self._limiter.warn(
                    self._loop.time(), f"a worker process for @replicated classes was discarded: its call {message.why}"
                )
            if core := self._wake_core():
                if isinstance(message, Done) and message.warnings:
                    self._warn_callers(core, message)
                core.on_worker_message(number, message)

        def on_slow(load_id: int, key: Key, for_ms: int) -> None:
            if core := self._wake_core():
                core.on_slow_worker(number, load_id, key, for_ms)

        try:
            self._processes[number] = _Process(self._loop, environment, on_message, on_slow, self._memory_watches)
        except OSError as error:
            failure = WorkerFailed(_NO_LOAD, MAKING, "internal", f"has no worker: none can be started ({error})")
            self._loop.call_soon(on_message, failure)


def _describe_exit(code: int | None) -> str:
    """Describes how a worker has ended. None: we have killed it, and it is still exiting."""
    if code is None:
        return "by SIGKILL"
    if -code not in signal.valid_signals():  # `Popen` reports a signal as its negated number
        return f"with the status {code}"
    try:
        return f"by {signal.Signals(-code).name}"
    except ValueError:  # most real-time signals have no name
        return f"by signal {-code}"


def _take_messages(received: bytearray) -> list[Done | WorkerFailed]:
    """Removes the complete messages from the buffer. Raises ValueError or TypeError if it holds garbage."""
    messages: list[Done | WorkerFailed] = []
    for fields in frames(received):
        if len(fields) == len(Done._fields):  # messages have no tag, but differ in length
            messages.append(Done(*fields))
        else:
            messages.append(WorkerFailed(*fields))
    return messages


class _CallStopwatch:
    """Times a worker's present call by counting the polls that find it on the board."""

    def __init__(self) -> None:
        self._serial = 0
        self._polls = 0

    def advance(self, activity: _Activity) -> float:
        """Counts one poll. Returns the seconds since the call was first seen; 0 if the worker is idle."""
        if activity.load_id != _NO_LOAD and activity.serial == self._serial:
            self._polls += 1
        else:
            self._polls = 0
        self._serial = activity.serial
        return self._polls * POLL_S


class _PrintedLines:
    """Logs the complete lines of a worker's output, within the limits on their number and length."""

    def __init__(self) -> None:
        self._partial_line = b""
        self._lines_since_poll = 0

    def feed(self, data: bytes) -> None:
        *lines, rest = (self._partial_line + data).split(b"\n")
        self._partial_line = rest[:LINE_BYTES_MAX]
        for line in lines:
            self._lines_since_poll += 1
            if self._lines_since_poll < LINES_PER_POLL_MAX:
                text = line[:LINE_BYTES_MAX].decode(errors="replace")
                level = logging.WARNING if any(mark in text for mark in _WARNING_MARKS) else logging.INFO
                log.log(level, "object %s", text)
            elif self._lines_since_poll == LINES_PER_POLL_MAX:
                log.info("the methods of @replicated objects print too much, so some lines are left out")

    def reset_limit(self) -> None:
        self._lines_since_poll = 0


class _Process:
    """One running worker: its messages, its output, and the limits of its calls."""

    def __init__(
        self,
        loop: Loop,
        environment: tuple[str, ...],
        on_message: Callable[[Done | WorkerFailed], None],
        on_slow: _SlowCallHandler,
        all_watches: Callable[[], list[MemoryWatch]],
    ) -> None:
        self._loop = loop
        self._on_message = on_message
        self._on_slow = on_slow
        self._unsent = bytearray()
        self._received = bytearray()
        self._awaits_room = False
        """Whether the loop calls `flush` when the pipe becomes writable."""
        self.is_killed = False
        self._stopwatch = _CallStopwatch()
        self._printed = _PrintedLines()
        self._worker = launch(environment, PIPE_FORMAT)
        self.pid = self._worker.process.pid
        self.memory_watch = MemoryWatch(loop, self.pid, self._read_board, self._end_greedy_call, all_watches)
        loop.sockets.watch(self._worker.results.descriptor, POLLIN, self._receive)
        loop.add_reader(self._worker.output.descriptor, self._log_output)
        self._poll_timer = loop.call_later(POLL_S, self._poll)

    def queue(self, framed: bytes) -> None:
        """Buffers a message for the worker until the next `flush`."""
        self._unsent += framed

    def flush(self) -> None:
        """Writes as much as the pipe takes now."""
        if self.is_killed or not self._unsent:
            return
        self.memory_watch.start()
        try:
            del self._unsent[: self._worker.commands.write(self._unsent)]
        except BlockingIOError:
            pass
        except OSError:  # it has exited, as the next read will show
            self._unsent.clear()
        if self._unsent:
            self._loop.add_writer(self._worker.commands.descriptor, self.flush)
        elif self._awaits_room:
            self._loop.remove_writer(self._worker.commands.descriptor)
        self._awaits_room = bool(self._unsent)

    def _receive(self, _: int) -> None:
        """Reads the worker's messages. The end of the pipe, or garbage in it, counts as the worker's death."""
        try:
            data = self._worker.results.read(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._report_death()
            return
        self._received += data
        try:
            messages = _take_messages(self._received)
        except ValueError, TypeError:  # a user's method has written to our pipe
            self._report_death()
            return
        for message in messages:
            self._on_message(message)

    def _log_output(self) -> None:
        """Logs what the worker has printed."""
        try:
            data = self._worker.output.read(READ_BYTES)
        except BlockingIOError:
            return
        if not data:
            self._loop.remove_reader(self._worker.output.descriptor)
        self._printed.feed(data)

    def _read_board(self) -> _Activity:
        serial, load_id, session, call_slot, number = BOARD.unpack(self._worker.board)
        return _Activity(serial, load_id, (session, call_slot, number))

    def _poll(self) -> None:
        """Reports a worker that has exited or is slow, and kills one whose call has exceeded its time limit."""
        self._poll_timer = self._loop.call_later(POLL_S, self._poll)
        self._printed.reset_limit()
        activity = self._read_board()
        running_s = self._stopwatch.advance(activity)
        if activity.is_running:
            self.memory_watch.start()
        if self._worker.process.poll() is not None:  # a child of its own may keep the pipe open
            self._report_death()
        elif running_s >= activity.limit_s:
            self.kill()
            why = f"has not ended after {activity.limit_s} s (METHOD_S_MAX): it is given up, and has changed nothing"
            if activity.key != MAKING:
                why += ". If it waits, as at a Condition or Event, no other call can wake it: use a @when guard"
            self._on_message(WorkerFailed(activity.load_id, activity.key, "limit", why))
        elif running_s > 0:
            self._on_slow(activity.load_id, activity.key, int(running_s * 1000))

    def _end_greedy_call(self) -> None:
        """Kills the worker, because its call is about to reach the memory limit."""
        activity = self._read_board()
        if activity.is_running:  # it may just have ended
            self.kill()
            why = "has run out of memory, and has changed nothing"
            self._on_message(WorkerFailed(activity.load_id, activity.key, "limit", why))

    def _report_death(self) -> None:
        """Cleans up after the worker, and blames the call that it was running."""
        serial, load_id, key = self._read_board()
        self.kill()  # also reaps the process, which sets `returncode`
        how = _describe_exit(self._worker.process.returncode)
        lacks_format = not serial and self._worker.process.returncode == UNKNOWN_FORMAT
        advice = _RESTART_ADVICE if lacks_format or is_replaced() else ""
        if serial:
            code = "" if load_id == _NO_LOAD else "runtime"  # the death of an idle worker fails no call
            self._on_message(
                WorkerFailed(load_id, key, code, f"has ended its worker {how}, and changed nothing{advice}")
            )
        else:  # it never began a call
            why = f"has no worker: the worker process has ended {how}; see the leader's log{advice}"
            self._on_message(WorkerFailed(_NO_LOAD, MAKING, "internal", why))

    def kill(self) -> None:
        """Kills the worker and its process group."""
        if self.is_killed:
            return
        self.is_killed = True
        self._poll_timer.cancel()
        self.memory_watch.close()
        self._worker.kill_tree()
        self._log_output()
        self._loop.remove_reader(self._worker.output.descriptor)
        self._loop.remove_writer(self._worker.commands.descriptor)
        self._loop.sockets.forget(self._worker.results.descriptor)
        self._worker.files.close()
        self._reap()

    def _reap(self) -> None:
        """Waits for the killed process. A huge one exits slowly, and is left to a thread so that heartbeats go on."""
        try:
            self._worker.process.wait(EXIT_S)
        except TimeoutExpired:
            self._loop.run_in_executor(None, self._worker.process.wait)
