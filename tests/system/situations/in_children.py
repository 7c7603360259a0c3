# SPDX-License-Identifier: Apache-2.0
"""What the process of each situation does. It prints one line for each subject: its label and failures, in JSON."""

import asyncio
import concurrent.futures
import functools
import importlib
import json
import multiprocessing
import multiprocessing.forkserver
import os
import pickle
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from multiprocessing.connection import Connection
from typing import Any, Final
from unittest import mock

import dthreading
from dthreading._client.handles.async_private import LocalState
from dthreading._client.settings import config
from dthreading._client.transport import runtime
from tests.system.situations import (
    connected,
    interrupts,
    kept_locks,
    overlapping_runs,
    pauses,
    second_process,
    variations,
)
from tests.system.situations.rows import SUBJECTS
from tests.system.situations.table import Subject, Use
from tests.system.situations.trials import Trial, check_plain, failure_of, for_each_use, run, try_use

Objects = dict[str, list[Any]]
"""By the label of a subject, an object for each of its uses."""


def report(subject: Subject, failures: list[str]) -> None:
    print(json.dumps([str(subject), failures]), flush=True)


def wait_for_test() -> None:
    """Let the test do its part."""
    print("ready", flush=True)
    sys.stdin.readline()


def make_objects(subjects: list[Subject]) -> Objects:
    """Return objects with the data that their uses are given."""

    async def make(subject: Subject) -> list[Any]:
        return [(await Trial(subject.row, use, subject.make()).fill()).used for use in subject.row.uses]

    return {str(subject): run(subject.row, make(subject)) for subject in subjects}


def for_each_trial(subject: Subject, objects: Objects, check: Callable[[Trial, int], Awaitable[None]]) -> list[str]:
    """Run `check` with a trial of each of the subject's objects, and its index."""
    numbered = enumerate(objects[str(subject)])

    async def check_next(_: Subject, use: Use) -> None:
        index, used = next(numbered)
        await check(Trial(subject.row, use, used), index)

    return for_each_use(subject, check_next)


async def complete(trial: Trial, _: int) -> None:
    await (await trial.begin()).complete()


def plain(subjects: list[Subject]) -> None:
    for subject in subjects:
        report(subject, for_each_use(subject, check_plain))


def other_group(subjects: list[Subject]) -> None:
    """Make each use of an object that a `Group` has named."""
    group = dthreading.Group.embedded("other")

    async def check(subject: Subject, use: Use) -> None:
        await try_use(subject.row, use, subject.make(name_type=group.name))

    for subject in subjects:
        report(subject, for_each_use(subject, check))


def after_deletion(subjects: list[Subject]) -> None:
    """Each subject's uses are the first of a forked child, which has deleted an object and then changed its lease."""

    def delete_and_use(subject: Subject) -> None:
        dthreading.delete("the last run's")
        lease_s = config.current().lease + 1
        dthreading.configure(lease=lease_s)
        failures = for_each_use(subject, check_plain)
        report(subject, failures if runtime.client().settings.lease == lease_s else [*failures, "the lease is old"])

    for subject in subjects:
        child = multiprocessing.get_context("fork").Process(target=delete_and_use, args=(subject,))
        child.start()
        child.join()
        assert child.exitcode == 0


def kept(subjects: list[Subject]) -> None:
    """Make each use of a kept object, and interrupt it everywhere but in the client, which has its own such tests."""
    for subject in subjects:
        report(subject, interrupts.check_interrupted(kept_locks.kept(subject), {"acquire", "release", "resize"}))


def owner(subjects: list[Subject]) -> None:
    """Make each use of an unnamed queue. Unlike the group inside a process, the embedded one gets its declarations."""
    for subject in subjects:
        report(subject, for_each_use(subject, variations.check_unnamed))


def kept_out(subjects: list[Subject]) -> None:
    for subject in subjects:
        report(subject, for_each_use(subject, overlapping_runs.check_refused(overlapping_runs.let_other_run_own)))


def received_strays(subjects: list[Subject]) -> None:
    check = overlapping_runs.check_refused(overlapping_runs.receive_item_of_refused_run)
    for subject in subjects:
        report(subject, for_each_use(subject, check))


def interrupt_connected(subjects: list[Subject]) -> None:
    for subject in subjects:
        report(subject, connected.check_interrupted(subject))


def _use_for_parent(objects: Objects, parent: Connection) -> None:
    """Make the uses, and stay until the parent has seen their states, which may include this process's holds."""
    for label in objects:
        states = {}

        async def complete_and_note(trial: Trial, index: int) -> None:
            await complete(trial, index)
            states[index] = trial.after

        parent.send((for_each_trial(SUBJECTS[label], objects, complete_and_note), states))
    parent.recv()


def _share_with_child(method: str, subjects: list[Subject]) -> None:
    """A child uses its parent's objects, and the parent sees what it has done."""
    objects, context = make_objects(subjects), multiprocessing.get_context(method)
    ours, theirs = context.Pipe()
    child = context.Process(target=_use_for_parent, args=(objects, theirs))
    child.start()
    theirs.close()
    for subject in subjects:
        failures, states = ours.recv()

        async def expect_state(trial: Trial, index: int) -> None:
            is_copy = isinstance(
                getattr(trial.used, "_dthreading_impl", None), LocalState
            )  # a fork copies asyncio's private objects
            if index in states and not is_copy:
                await trial.expect(states[index])

        report(subject, failures + [f"in the parent: {one}" for one in for_each_trial(subject, objects, expect_state)])
    ours.send("done")
    child.join()


fork = functools.partial(_share_with_child, "fork")
spawn = functools.partial(_share_with_child, "spawn")


PRELOADED: Final = "tests.system.situations.preloaded"


def _use_preloaded(parent: Connection) -> None:
    """Move this child's copies of the preloaded objects to the group, make the uses, and keep the objects alive."""
    objects = importlib.import_module(PRELOADED).objects

    async def move_and_complete(trial: Trial, index: int) -> None:
        pickle.dumps(trial.used)
        await complete(await trial.fill(), index)

    parent.send({label: for_each_trial(SUBJECTS[label], objects, move_and_complete) for label in objects})
    parent.recv()


def fork_server(subjects: list[Subject]) -> None:
    """The fork server has made private objects, of which two children must each find an unused copy.

    A third child uses its parent's shared objects, although the server was started with another home folder.
    """
    private = [subject for subject in subjects if subject.is_private]
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([PRELOADED])
    with mock.patch.dict(os.environ, HOME=os.environ["HOME"] + "/other", PRELOADED=" ".join(map(str, private))):
        multiprocessing.forkserver.ensure_running()
    pipes, failures = [], []
    for _ in range(2):
        ours, theirs = context.Pipe()
        context.Process(target=_use_preloaded, args=(theirs,)).start()
        theirs.close()
        failures.append(ours.recv())
        pipes.append(ours)
    for ours in pipes:
        ours.send("done")
    for subject in private:
        report(subject, [failure for of_child in failures for failure in of_child[str(subject)]])
    _share_with_child("forkserver", [subject for subject in subjects if not subject.is_private])


def _states(subject: Subject, objects: Objects) -> dict[int, Any]:
    states = {}

    async def note_state(trial: Trial, index: int) -> None:
        states[index] = await trial.state()

    assert not for_each_trial(subject, objects, note_state)
    return states


def _report_data_kept(subject: Subject, objects: Objects, states: dict[int, Any]) -> None:
    """Check that the objects are in these states, and make their uses."""

    async def check(trial: Trial, index: int) -> None:
        await trial.expect(states[index])
        await complete(trial, index)

    report(subject, for_each_trial(subject, objects, check))


def parent_exited(subjects: list[Subject]) -> None:
    """A forked child first uses the objects when their maker has exited, as a daemon does."""
    states = [_states(subject, make_objects([subject])) for subject in subjects]  # of others, since reading is a use
    objects = make_objects(subjects)
    reading, writing = os.pipe()
    if os.fork():
        return
    os.close(writing)
    os.read(reading, 1)
    for subject, expected in zip(subjects, states, strict=True):
        _report_data_kept(subject, objects, expected)


def pause(subjects: list[Subject]) -> None:
    """The objects keep their data while the test pauses this process until its session has expired."""
    objects = make_objects(subjects)
    states = [_states(subject, objects) for subject in subjects]
    try:
        with dthreading.Lock(name="pause"):
            wait_for_test()
    except dthreading.LockLost:
        for subject, expected in zip(subjects, states, strict=True):
            _report_data_kept(subject, objects, expected)


def pause_before_call(subjects: list[Subject]) -> None:
    check = pauses.Pauses().check
    for subject in subjects:
        report(subject, for_each_use(subject, check))


def paused_waiting(subjects: list[Subject]) -> None:
    for label, failures in second_process.paused_waiting(subjects).items():
        report(SUBJECTS[label], failures)


def exit_after_call(subjects: list[Subject]) -> None:
    for subject in subjects:
        report(subject, second_process.exit_after_call(subject))


def exit_behind_uploads(subjects: list[Subject]) -> None:
    for subject in subjects:
        report(subject, second_process.exit_after_call(subject, has_uploads=True))


def failover(subjects: list[Subject]) -> None:
    """All uses are made at once, each by its own thread or task, while the test pauses the leader and then kills it."""
    pairs = [(subject, use) for subject in subjects for use in subject.row.uses]
    prepared, has_paused = threading.Semaphore(0), Future()
    has_paused.set_running_or_notify_cancel()

    async def check(subject: Subject, use: Use) -> None:
        try:
            trial = await Trial(subject.row, use, subject.make()).prepare()
        finally:
            prepared.release()
        if subject.row.is_async:
            await asyncio.wrap_future(has_paused)
        has_paused.result()
        await trial.complete()

    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    results: dict[str, list[Future[list[str]]]] = {str(subject): [] for subject in subjects}
    with concurrent.futures.ThreadPoolExecutor(len(pairs)) as threads:
        for subject, use in pairs:
            steps = failure_of(use, check(subject, use))
            results[str(subject)].append(
                asyncio.run_coroutine_threadsafe(steps, loop)
                if subject.row.is_async
                else threads.submit(run, subject.row, steps)
            )
            prepared.acquire()
        wait_for_test()
        has_paused.set_result(None)
        print("begun", flush=True)
        for subject in subjects:
            report(subject, [failure for result in results[str(subject)] for failure in result.result()])
