# SPDX-License-Identifier: Apache-2.0
"""The workers of `serve`: loops of ordinary `task()` blocks, in threads or, with a time limit, in child processes.

Python cannot stop a thread, so a time limit needs a process that can be killed. An executor's runner would not do. The
function would be outside its block there, so its changes would not be fenced, and no transaction could finish its job.
Instead each child takes its own jobs, and tells its parent when each begins and ends. The parent only watches.

To end a job, the parent takes three steps, in this order:

1. It freezes the child. Otherwise the child could finish this job and take the next, which the kill would then hit. Or
   it could work on while another worker has begun the retry.
2. It takes the job from the child in the group, with the reason. If the child died first, the job would wait for the
   end of its lease, and its error would only say that a session had ended.
3. It kills the child with its subprocesses, and starts another.
"""

import asyncio
import contextvars
import faulthandler
import inspect
import logging
import multiprocessing.connection
import numbers
import os
import re
import signal
import site
import sys
import sysconfig
import threading
import traceback
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from enum import Enum, auto
from multiprocessing import reduction
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

from dthreading._client.handles.durations import Duration, in_seconds
from dthreading._client.process.deadlines import Limit, deadline
from dthreading._client.process.threads import thread_token
from dthreading._client.queues.jobs import set_result
from dthreading._client.queues.tasks import Block, decision_in, entered_blocks
from dthreading._client.session.calls import CALL, READ, SessionKey
from dthreading._client.transport.session_events import on_every_loss
from dthreading._system.os_calls import NEVER, daemon_thread, getpid, monotonic, os_pipe, sleep
from dthreading._system.process_trees import kill_session, process_tree, signal_all
from dthreading.errors import (
    AmbiguousName,
    DThreadingError,
    ItemUnreadable,
    NotAllowed,
    NotAuthenticated,
    ObjectMismatch,
    WrongGroup,
)
from dthreading.futures._runner import EXIT_S, process_lock, restore_script_file
from dthreading.futures._runner_tree import PipeEnd, become_root, killer_of
from dthreading.queue import Fail, Postpone, Queue, ShutDown, current_job, task_from
from dthreading.wire.limits import DELAY_US_MAX

if sys.platform == "win32":
    import msvcrt

    import psutil

log: Final = logging.getLogger("dthreading.jobs")

POLL_S: Final = 0.5
"""How often an idle worker checks whether it is to stop, and a parent asks whether its child's job was stopped."""

RETRY_S: Final = 1.0
"""The pause after an error of the group, or after the death of an idle child. The cause may last."""

PATIENCE_S: Final = 5.0
"""How long a call that is not essential, or that will be repeated, waits for the group."""

STACK_WAIT_S: Final = 1.0
"""How long a parent waits for the stack of a child that has exceeded its time limit."""

INCURABLE: Final = (AmbiguousName, NotAllowed, NotAuthenticated, ObjectMismatch, WrongGroup)
"""The errors of the group that waiting does not cure. They end `serve`."""


def checked_seconds(duration: Duration, argument: str) -> float:
    """Returns the seconds of a duration, which must be positive, and no longer than the longest delay of a queue."""
    seconds: object = in_seconds(duration)
    if isinstance(seconds, bool) or not isinstance(seconds, numbers.Real):
        raise TypeError(f"{argument!r} must be a number of seconds or a timedelta, not {duration!r}")
    if not 0 < float(seconds) <= DELAY_US_MAX / 1e6:  # also NaN
        raise ValueError(f"{argument!r} must be positive, and at most {DELAY_US_MAX // 10**6} seconds, not {seconds}")
    return float(seconds)


# --- the loop of a worker


class _UntilStopping(Limit):
    """A deadline that passes when the worker is to stop.

    A loop of `task(timeout=...)` would also notice the stop. But each timeout would add entries to the group's log, and
    would end the backoff of a job that keeps failing.
    """

    check_every_s = POLL_S

    def __init__(self, is_stopping: Callable[[], bool]) -> None:
        super().__init__(NEVER)
        self._is_stopping = is_stopping

    def left(self) -> float:
        return 0.0 if self._is_stopping() else NEVER


class WorkerLoop(NamedTuple):
    """Takes jobs, and calls the function for each. Several threads may run one instance."""

    queues: Sequence[Queue[Any]]
    function: Callable[[Any], object]
    is_stopping: Callable[[], bool]
    run_awaitable: Callable[[Awaitable[object]], object]
    watched: Callable[[Queue[Any], Block], Any] = lambda *_: ExitStack()
    """A function that returns the context manager which encloses one call of `function`."""

    def run(self) -> None:
        """Returns when the worker is to stop, or all queues are shut down and drained."""
        is_group_checked = False
        while not self.is_stopping():
            try:
                if not is_group_checked:
                    self._check_group()
                    is_group_checked = True
                self._do_next_job()
            except ShutDown:
                return
            except INCURABLE:
                raise
            except ItemUnreadable:  # it has used up a delivery, like a job that raises
                log.exception("cannot read a job")
            except DThreadingError as error:
                if not self.is_stopping():
                    log.warning("cannot take a job, and will try again: %s", error)
                    sleep(RETRY_S)

    def _check_group(self) -> None:
        """Refuses a group that is too old. It would hand out jobs, and refuse their results only after the work."""
        try:
            with _UntilStopping(self.is_stopping):
                self.queues[0]._dthreading_impl.share().call("why_stopped", (0, 0), READ)
        except TypeError as error:
            if "why_stopped" not in str(error):
                raise
            raise TypeError("serve needs dthreading 0.16.0 or later: upgrade all replicas of the group") from error

    def _do_next_job(self) -> None:
        """Waits for a job, and does it. Raises the errors of the wait, and logs those of the job."""
        block = ExitStack()
        with _UntilStopping(self.is_stopping):
            if len(self.queues) == 1:  # unlike `task_from`, this works with a subclass that overrides `get`
                queue, item = self.queues[0], block.enter_context(self.queues[0].task())
            else:
                queue, item = block.enter_context(task_from(*self.queues))
        description = f"a job of {queue.name!r}"
        try:
            with block:
                if self.is_stopping():
                    raise Postpone(0)  # noqa: TRY301 - the block catches it, and uses up no delivery
                try:
                    self._call_function(queue, item)
                except BaseException as error:
                    decision = decision_in(error)
                    if not isinstance(decision, Postpone):
                        description = _describe_attempt(queue) or description
                    if isinstance(decision, Fail):
                        log.exception("%s has failed, and will not be retried", description)
                    raise
        except BaseException:  # even `sys.exit` ends only its job
            log.exception("%s has failed", description)

    def _call_function(self, queue: Queue[Any], item: object) -> None:
        block = entered_blocks()[-1]
        with self.watched(queue, block):
            value = self.function(item)
            if inspect.isawaitable(value):
                if block.session and queue._dthreading_impl.share().fetches_jobs:
                    with suppress(DThreadingError, RuntimeError):
                        current_job()  # asks the group in this thread, so that the shared event loop need not
                value = self.run_awaitable(_in_block(value, block))
            if value is not None and block.session:  # a block has no session once a transaction has finished its job
                set_result(block, value)


def _describe_attempt(queue: Queue[Any]) -> str | None:
    """Names the caller's job for the log. Returns None if the group cannot say, as when the job was stopped."""
    with suppress(DThreadingError, RuntimeError), deadline(PATIENCE_S):
        job = current_job()
        return f"attempt {job.attempt} of {'a job' if job.id is None else f'job {job.id!r}'} of {queue.name!r}"
    return None


async def _in_block(awaitable: Awaitable[object], block: Block) -> object:
    """Makes this task the one that runs the block. Otherwise a block of its own would catch `Fail` and `Postpone`."""
    block.runner = thread_token(), id(asyncio.current_task())
    return await awaitable


class SharedLoop:
    """One event loop for the coroutines of all worker threads, so that they can share clients and pools."""

    def __enter__(self) -> Self:
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)  # a factory spares the caller's own loop
        self._loop = self._runner.get_loop()
        self._is_closing = asyncio.Event()
        self._thread = daemon_thread(self._run_loop, "dthreading.jobs loop")
        self._thread.start()
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        """Cancels the tasks that are left. After Ctrl-C, it does not wait for their end."""
        self._loop.call_soon_threadsafe(self._is_closing.set)
        if error_type is None:
            self._thread.join(EXIT_S)

    def _run_loop(self) -> None:
        with self._runner:
            self._runner.run(self._is_closing.wait())

    def run(self, awaitable: Awaitable[object]) -> object:
        """Runs the awaitable in the loop, and waits for its result.

        Its task inherits the caller's context, and so is inside the caller's `task()` block.
        """
        outcome: Future[object] = Future()

        async def settle() -> None:
            try:
                outcome.set_result(await awaitable)
            except BaseException as error:  # noqa: BLE001 - SystemExit would otherwise end the loop
                outcome.set_exception(error)

        asyncio.run_coroutine_threadsafe(settle(), self._loop)
        return outcome.result()


# --- a worker in a child process


class _Began(NamedTuple):
    """A child's message that it calls the function for a job."""

    queue_index: int
    session: int
    block_token: int
    kill_at: float
    """When the time limit ends, by `monotonic`, which is the same clock in all processes of a machine."""


class _Signal(Enum):
    """The messages without data. A child also sends the stack of a coroutine as text, or an error that ends it."""

    # From the parent:
    START = auto()
    STOP = auto()
    # From the child:
    JOB_ENDED = auto()
    SESSION_LOST = auto()
    FINISHED = auto()


class _Child:
    """The program of a child process. The parent makes the instance, and the child calls `main`."""

    def __init__(self, queues: Sequence[Queue[Any]], function: Callable[[Any], object], limit_s: float) -> None:
        self._queues = queues
        self._function = function
        self._limit_s = limit_s
        self._session: SessionKey | None = None
        """The session of the running job."""

    def main(self, pipe: PipeEnd, log_pipe: PipeEnd, log_levels: dict[str, int]) -> None:
        become_root()
        _send_logs_to(log_pipe, log_levels)
        self._pipe = pipe
        self._runner = asyncio.Runner()
        on_every_loss.append(self._report_loss)
        # The first message is the end of a pipe for stacks. `faulthandler` writes to it even while C code has the GIL.
        reading_end, self._stack_writer = os_pipe()
        if sys.platform == "win32":
            reading_end = msvcrt.get_osfhandle(reading_end)
        parent = multiprocessing.parent_process()
        assert parent is not None
        assert parent.pid is not None
        reduction.send_handle(pipe, reading_end, parent.pid)
        try:
            with self._runner:
                if pipe.recv() is _Signal.START:  # the only later message is STOP
                    WorkerLoop(self._queues, self._function, pipe.poll, self._run_awaitable, self._watched).run()
        except (DThreadingError, TypeError) as error:
            pipe.send(error)
        else:
            pipe.send(_Signal.FINISHED)

    @contextmanager
    def _watched(self, queue: Queue[Any], block: Block) -> Iterator[None]:
        """Encloses one job: tells the parent when it begins and ends, and has the stack dumped at the time limit."""
        pid = getpid()
        self._kill_at = monotonic() + self._limit_s
        self._pipe.send(_Began(self._queues.index(queue), block.session, block.token, self._kill_at))
        self._session = SessionKey(queue._dthreading_impl.share().target.group, block.session)
        faulthandler.dump_traceback_later(self._limit_s, file=self._stack_writer)
        try:
            yield
        finally:
            if getpid() != pid:  # the function has forked, and only one process may speak for the job
                os._exit(0)
            faulthandler.cancel_dump_traceback_later()
            self._session = None
            self._pipe.send(_Signal.JOB_ENDED)

    def _report_loss(self, session: SessionKey) -> None:
        """Tells the parent, which cannot learn of the loss from the group while this machine is cut off."""
        if session == self._session:
            self._pipe.send(_Signal.SESSION_LOST)

    def _run_awaitable(self, awaitable: Any) -> object:
        # While a coroutine awaits, the stack of its thread shows only the event loop.
        timer = self._runner.get_loop().call_later(self._kill_at - monotonic(), self._report_awaits, awaitable)
        try:
            return self._runner.run(awaitable, context=contextvars.copy_context())
        finally:
            timer.cancel()

    def _report_awaits(self, awaited: object) -> None:
        """Sends the chain of awaits in the format of `faulthandler`, which begins with the innermost frame."""
        lines = []
        while inspect.iscoroutine(awaited) and (frame := awaited.cr_frame) is not None:
            lines.append(f'  File "{frame.f_code.co_filename}", line {frame.f_lineno} in {frame.f_code.co_name}\n')
            awaited = awaited.cr_await
        self._pipe.send("Coroutine (most recent call first):\n" + "".join(reversed(lines)))


class ChildSupervisor:
    """Keeps one child running, and kills it when its job must end. Any thread may call `stop` and `close`."""

    def __init__(self, queues: Sequence[Queue[Any]], function: Callable[[Any], object], limit_s: float) -> None:
        self._queues = queues
        self._function = function
        self._limit_s = limit_s
        self._stopping = threading.Event()
        self._has_ever_started = False
        # These belong to the present child.
        self._process: BaseProcess | None = None
        self._pipe: PipeEnd | None = None
        self._stack_reader = -1
        self._job: _Began | None = None
        self._awaits = ""
        self._is_session_lost = False
        self._has_finished = False

    def run(self) -> None:
        """Returns when a child has finished by itself, which it does as `WorkerLoop.run` says."""
        while not (self._stopping.is_set() or self._has_finished):
            try:
                with ExitStack() as cleanup:
                    self._watch_child(self._start_child(cleanup), cleanup)
            except INCURABLE:
                raise
            except DThreadingError as error:
                log.warning("cannot start a worker, and will try again: %s", error)
                self._stopping.wait(RETRY_S)

    def stop(self) -> None:
        """Asks the child to finish its job and exit."""
        self._stopping.set()
        if (pipe := self._pipe) is not None:
            with suppress(OSError):  # the child has ended
                pipe.send(_Signal.STOP)

    def close(self) -> None:
        """Kills the child without waiting for its job, and starts no other."""
        self._stopping.set()
        self._kill()

    def _kill(self) -> None:
        """Kills the child, if there is one, and its subprocesses."""
        with process_lock():
            if (process := self._process) is not None and process.pid is not None:
                self._process = None
                if sys.platform != "win32" and process.is_alive():  # a subprocess may have left the child's session
                    signal_all(process_tree([process.pid]), signal.SIGKILL)
                process.kill()
                self._kill_tree()
                kill_session(process.pid)
                process.join()

    def _start_child(self, cleanup: ExitStack) -> PipeEnd:
        """Starts a child unless the worker is to stop, and returns the pipe to it."""
        with deadline(PATIENCE_S):
            for queue in self._queues:  # otherwise pickling it would wait for the group, and do so under the lock
                queue.qsize()
        context = multiprocessing.get_context("spawn")
        pipe, childs_pipe = context.Pipe()
        log_pipe, childs_log_pipe = context.Pipe(duplex=False)
        cleanup.enter_context(pipe)
        log_reader = daemon_thread(lambda: _receive_logs(log_pipe), "dthreading.jobs log")
        log_reader.start()
        cleanup.callback(log_reader.join, RETRY_S)
        cleanup.callback(self._kill)
        child = _Child(self._queues, self._function, self._limit_s)
        self._job = None
        with process_lock(), childs_pipe, childs_log_pipe:
            if not self._stopping.is_set():  # after Ctrl-C or at exit, `close` may have run already
                process = context.Process(target=child.main, args=(childs_pipe, childs_log_pipe, _log_levels()))
                restore_script_file()
                process.start()
                assert process.pid is not None
                self._kill_tree = killer_of(process.pid)
                self._process = process
        return pipe

    def _watch_child(self, pipe: PipeEnd, cleanup: ExitStack) -> None:
        """Returns when the child has finished, has died, or is frozen and may be killed."""
        if (process := self._process) is None:  # it was not started, or another thread has killed it
            return
        try:
            self._stack_reader = reduction.recv_handle(pipe)
            if sys.platform == "win32":
                self._stack_reader = msvcrt.open_osfhandle(self._stack_reader, os.O_RDONLY)
            cleanup.callback(os.close, self._stack_reader)
            os.set_blocking(self._stack_reader, False)
            self._has_ever_started = True
            self._pipe = pipe  # only now, since a message of `stop` would disturb the transfer of the handle
            pipe.send(_Signal.STOP if self._stopping.is_set() else _Signal.START)
            while not self._has_finished:
                wait_s = POLL_S if self._job is None else min(POLL_S, self._job.kill_at - monotonic())
                if self._receive(pipe, wait_s):
                    continue
                if not _is_alive(process):  # its pipe stays open if a subprocess has inherited it
                    break
                if self._job is not None and self._end_job_if_due(self._job, pipe, process):
                    return
        except INCURABLE:
            raise
        except EOFError, OSError:
            pass
        multiprocessing.connection.wait([process.sentinel], EXIT_S if self._has_finished else RETRY_S)
        if not self._has_finished and self._process is not None:
            self._handle_death(process)

    def _receive(self, pipe: PipeEnd, wait_s: float) -> bool:
        """Handles the child's next message. Returns False if none has come in time."""
        if not pipe.poll(max(0.0, wait_s)):
            return False
        match pipe.recv():
            case _Began() as job:
                self._job, self._awaits, self._is_session_lost = job, "", False
            case _Signal.JOB_ENDED:
                self._job = None
            case _Signal.SESSION_LOST:
                self._is_session_lost = True
            case _Signal.FINISHED:
                self._has_finished = True
            case str() as awaits:
                self._awaits = awaits
            case Exception() as error:
                raise error
        return True

    def _end_job_if_due(self, job: _Began, pipe: PipeEnd, process: BaseProcess) -> bool:
        """Freezes the child and takes its job away, if that job may not go on. Returns whether it has done so."""
        stack = ""
        if monotonic() >= job.kill_at:
            reason, stack = f"TimeLimitExceeded: killed after {self._limit_s:g} s", self._read_stack()
        elif not (reason := "its session was lost" if self._is_session_lost else self._why_stopped(job)):
            return False
        _set_frozen(process, is_frozen=True)
        while self._receive(pipe, 0):
            pass
        if self._job is not job:  # it has ended just now
            _set_frozen(process, is_frozen=False)
            return False
        stack = self._awaits + stack
        self._take_job_away(job, reason + _innermost_own_line(stack), stack)
        return True

    def _read_stack(self) -> str:
        """Returns what `faulthandler` writes at the time limit, with the main thread first."""
        written, give_up_at = b"", monotonic() + STACK_WAIT_S
        while monotonic() < give_up_at:
            sleep(STACK_WAIT_S / 20)
            try:
                written += os.read(self._stack_reader, 1 << 16)
            except BlockingIOError:
                if written:
                    break
        # Each dump has a first line such as "Timeout (0:00:20)!", and lists the newest thread first.
        dump = re.split(r"(?m)^Timeout \(.*\n", written.decode(errors="replace"))[-1]
        return "\n\n".join(reversed(dump.strip().split("\n\n")))

    def _why_stopped(self, job: _Began) -> str:
        """Asks the group whether the job was stopped, or its session has ended. Returns the reason, or else ""."""
        with suppress(DThreadingError), deadline(min(PATIENCE_S, job.kill_at - monotonic())):
            proxy = self._queues[job.queue_index]._dthreading_impl.share()
            return proxy.call("why_stopped", (job.session, job.block_token), READ).value or ""
        return ""

    def _take_job_away(self, job: _Began, reason: str, stack: str = "") -> None:
        """Ends the job's attempt, and logs why. If the group is down, the end of the child's lease does the same."""
        queue = self._queues[job.queue_index]
        with suppress(DThreadingError), deadline(PATIENCE_S):
            arguments = job.session, job.block_token, reason
            recorded = queue._dthreading_impl.share().call("stop_block", arguments, CALL).value or ""
            if reason in recorded:  # it also names the job, unless the session had ended before
                reason = recorded
        log.error("a worker of %r is replaced: %s", queue.name, f"{reason}\n{stack}".rstrip())

    def _handle_death(self, process: BaseProcess) -> None:
        """Takes the job from a child that has died. Raises ChildProcessError if no child has ever started."""
        self._kill()  # its subprocesses must not work on beside the retry
        reason = f"the worker's process has ended with exit code {process.exitcode}"
        if self._job is not None:
            self._take_job_away(self._job, f"WorkerDied: {reason}")
        elif self._stopping.wait(RETRY_S):  # SIGTERM to all processes also kills a child that is still starting
            return
        elif self._has_ever_started:
            log.error("%s, and is replaced", reason)
        else:
            advice = 'call serve under `if __name__ == "__main__":`, and define the function outside that block'
            raise ChildProcessError(f"{reason} while it started; if its output does not say why, {advice}")


def _is_alive(process: BaseProcess) -> bool:
    with process_lock():
        return process.is_alive()


def _set_frozen(process: BaseProcess, *, is_frozen: bool) -> None:
    """Suspends or resumes the child and its subprocesses."""
    assert process.pid is not None
    if sys.platform == "win32":
        with suppress(psutil.Error):
            child = psutil.Process(process.pid)
            for each in (child, *child.children(recursive=True)):
                (each.suspend if is_frozen else each.resume)()
    else:
        signal_all([-process.pid, *process_tree([process.pid])], signal.SIGSTOP if is_frozen else signal.SIGCONT)


def _innermost_own_line(stack: str) -> str:
    """Returns " at FILE:LINE in FUNCTION" for the innermost frame of the program, or "" if the stack is empty.

    The frames of the standard library and of installed packages say less, so they count only if the job has no other.
    """
    ours = str(Path(__file__).parents[1]) + os.sep
    installed = (*site.getsitepackages(), site.getusersitepackages())
    standard = (sysconfig.get_path("stdlib") + os.sep, "<frozen ", "<string>")

    def distance_from_program(path: str) -> int:
        if path.startswith(ours):
            return 3
        if path.startswith(installed):  # that folder may be inside the standard library's
            return 1
        return 2 if path.startswith(standard) else 0

    frames = re.findall(r'File "(.*)", line (\d+) in (.*)', stack.partition("\n\n")[0])
    frames.sort(key=lambda frame: distance_from_program(frame[0]))
    return next((f" at {Path(path).name}:{line} in {name}" for path, line, name in frames), "")


# --- the logs of a child
#
# A spawned child does not run the code under `if __name__ == "__main__":`, where programs configure logging. So it
# takes its levels from the parent, and sends all its records to the parent's handlers.


def _loggers() -> list[logging.Logger]:
    known = [logging.root, *logging.root.manager.loggerDict.values()]
    return [logger for logger in known if isinstance(logger, logging.Logger)]  # the others are placeholders


def _log_levels() -> dict[str, int]:
    return {logger.name: logger.level for logger in _loggers()}


def _send_logs_to(pipe: PipeEnd, levels: dict[str, int]) -> None:
    for name, level in levels.items():
        logging.getLogger(name).setLevel(level)
    for logger in _loggers():  # the parent has the same handlers, which would otherwise write each record twice
        logger.handlers, logger.propagate = [], True
    logging.root.addHandler(_HandlerForParent(pipe))


class _HandlerForParent(logging.Handler):
    """Sends a record's attributes, with text in the place of its arguments, its traceback and any other objects."""

    def __init__(self, pipe: PipeEnd) -> None:
        super().__init__()
        self._pipe = pipe

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self.format(record)  # sets `message` and `exc_text`
            fields = vars(record) | {"msg": record.message, "args": None, "exc_info": None}
            plain = str, int, float, bool, type(None)
            self._pipe.send({key: value if type(value) in plain else str(value) for key, value in fields.items()})
        except Exception:  # noqa: BLE001 - as in every handler
            self.handleError(record)


def _receive_logs(pipe: PipeEnd) -> None:
    """Runs in a thread of its own, so that a slow handler cannot delay a kill."""
    with pipe, suppress(EOFError, OSError):
        while True:
            record = logging.makeLogRecord(pipe.recv())
            try:
                logging.getLogger(record.name).handle(record)
            except Exception:  # noqa: BLE001 - a filter has raised, and the later records must still be read
                traceback.print_exc()
