# SPDX-License-Identifier: Apache-2.0
"""The situations in which a second process makes the calls, and is paused while it waits, or exits right afterwards.

That process holds the lock `ALIVE`, so that the first can tell when its session has ended.
"""

import concurrent.futures
import contextlib
import multiprocessing
import os
import signal
import threading
import time
from multiprocessing.connection import Connection
from typing import Any

import dthreading
import dthreading.asyncio
import dthreading.queue
from dthreading._client.containers.base import Container
from dthreading._client.transport import runtime
from dthreading.objects.class_proxy import Shared
from tests.system.situations.rows import SUBJECTS
from tests.system.situations.slow_socket import begin_uploads
from tests.system.situations.table import UNCHANGED, Subject, Use
from tests.system.situations.trials import Trial, failure_of, resolved, run

ALIVE = "second process"
SHORT_LEASE_S = 5
POLL_S = 0.01

_LASTING = (Container, dthreading.Semaphore, dthreading.asyncio.Semaphore, dthreading.Event, dthreading.asyncio.Event)
"""The classes in which nothing belongs to a process, unless their row has a `hold`."""

_RETURNING_EARLY = (
    dthreading.queue.Queue,
    dthreading.queue.SimpleQueue,
    dthreading.asyncio.Queue,
    dthreading.asyncio.Semaphore,
    dthreading.asyncio.Event,
)
"""The classes with calls that return before they are stored, and whose effect outlasts the process."""

Failures = dict[str, list[str]]


def _hold_alive() -> None:
    """Take the lock in another thread, so that it fences no call of a use."""
    thread = threading.Thread(target=dthreading.Lock(name=ALIVE).acquire)
    thread.start()
    thread.join()


def _wait_for_session_end() -> None:
    with dthreading.Lock(name=ALIVE):
        pass


# --- paused while it only waits


def why_no_wait(subject: Subject) -> str:
    if subject.is_private:
        return "a private object that reaches another process is a shared one"
    return "" if any(use.meanwhile for use in subject.row.uses) else "none of its uses waits"


async def _call_through_pause(trial: Trial) -> None:
    """The methods of users' classes, and transactions, may report that their outcome is unknown."""
    may_be_unknown = issubclass(trial.row.cls, Shared | dthreading.Transaction)
    with contextlib.suppress(*[dthreading.OutcomeUnknown] * may_be_unknown):
        await trial.call()


def _wait_in_all(waits: list[tuple[str, int, Any]], parent: Connection) -> None:
    """Make all the calls at once, send their failures, and stay while the parent looks at the states."""
    trials = [Trial(SUBJECTS[label].row, SUBJECTS[label].row.uses[index], used) for label, index, used in waits]
    _hold_alive()
    with concurrent.futures.ThreadPoolExecutor(len(trials)) as threads:
        results = [threads.submit(run, one.row, failure_of(one.use, _call_through_pause(one))) for one in trials]
        waiting, earlier = [], None
        while waiting != earlier or len(waiting) + sum(result.done() for result in results) < len(trials):
            time.sleep(POLL_S)
            dthreading.Event(name="round trip").clear()  # the calls that outlast it are parked
            earlier, waiting = waiting, [call for call in runtime.client().service.session.pending if call.policy.parks]
        for trial in trials:
            if issubclass(trial.row.cls, dthreading.Condition | dthreading.asyncio.Condition):
                trial.used.is_ready = True  # its predicate reads this attribute, which the parent cannot set
        parent.send("waiting")
    parent.send([result.result() for result in results])
    parent.recv()


def paused_waiting(subjects: list[Subject]) -> Failures:
    """What a use waits for happens while its process is paused, and then its session expires."""

    async def prepare(subject: Subject, use: Use) -> Trial:
        return await Trial(subject.row, use, subject.make()).prepare()

    async def make_happen(trial: Trial) -> None:
        await resolved(trial.use.meanwhile(trial.used))

    trials = {
        (str(subject), index): run(subject.row, prepare(subject, use))
        for subject in subjects
        for index, use in enumerate(subject.row.uses)
        if use.meanwhile is not None
    }
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    os.environ["DTHREADING_LEASE"] = str(SHORT_LEASE_S)  # for the child: this process has its session already
    child = context.Process(target=_wait_in_all, args=([(*key, one.used) for key, one in trials.items()], theirs))
    child.start()
    theirs.close()
    ours.recv()
    os.kill(child.pid, signal.SIGSTOP)
    os.waitid(os.P_PID, child.pid, os.WSTOPPED)
    for trial in trials.values():
        run(trial.row, make_happen(trial))
    _wait_for_session_end()
    os.kill(child.pid, signal.SIGCONT)
    found: Failures = {str(subject): [] for subject in subjects}
    for ((label, _), trial), failures in zip(trials.items(), ours.recv(), strict=True):
        found[label] += failures + run(trial.row, failure_of(trial.use, trial.expect(trial.after)))
    ours.send("done")
    child.join()
    return found


# --- exits right after the call


def _changes(subject: Subject) -> list[Use]:
    return [use for use in subject.row.uses if use.leaves is not UNCHANGED and use.meanwhile is None]


def why_no_exit(subject: Subject) -> str:
    if subject.is_private:
        return "a private object that reaches another process is a shared one"
    return "" if _changes(subject) else "none of its uses leaves a change"


def why_no_early_return(subject: Subject) -> str:
    if not issubclass(subject.row.cls, _RETURNING_EARLY):
        return "its calls return when they are stored, or give back what the exit gives back anyway"
    if subject.row.label.endswith(("LifoQueue", "PriorityQueue")):
        return "it makes the same calls as a Queue"
    return why_no_exit(subject)


def _use_in_child(subject: Subject, use: Use, *, is_confirmed: bool, has_uploads: bool = False) -> Any:
    """Return the state that a child leaves, which makes the use and exits: at once, or when it has seen the effect."""

    async def fill() -> Trial:
        return await Trial(subject.row, use, subject.make()).fill()

    async def use_it() -> None:
        _hold_alive()
        await trial.begin()
        if has_uploads:
            begin_uploads()
        await trial.call()
        if is_confirmed:
            await trial.expect(trial.after)

    trial = run(subject.row, fill())
    child = multiprocessing.get_context("fork").Process(target=lambda: run(subject.row, use_it()))
    child.start()
    child.join()
    if child.exitcode:
        return RuntimeError(f"the child has exited with {child.exitcode}")  # which equals no state
    _wait_for_session_end()
    return run(subject.row, trial.state())


def exit_after_call(subject: Subject, *, has_uploads: bool = False) -> list[str]:
    """The change stays. What ends with the process, such as a hold or a task, ends as it would at a later exit."""
    failures = []
    may_end = subject.row.hold is not None or not issubclass(subject.row.cls, _LASTING)
    for use in _changes(subject):
        state = _use_in_child(subject, use, is_confirmed=False, has_uploads=has_uploads)
        expected = use.leaves
        if state != expected and may_end:
            expected = _use_in_child(subject, use, is_confirmed=True)
        if state != expected:
            failures.append(f"{use}\nthe state is {state!r}, not {expected!r}")
    return failures
