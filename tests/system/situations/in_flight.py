# SPDX-License-Identifier: Apache-2.0
"""Cancels or interrupts each call of a use while it is on its way, and while it is queued in the group.

The group inside the process applies a call at once, and runs a method in the same step. A caller that is stopped there
nearly always finds its call complete. So these situations delay the call until its caller has reacted.
"""

import asyncio
import contextlib
import dataclasses
import enum
import itertools
import queue
import threading
import time
import warnings
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

from dthreading.testing.local import LocalGroup
from dthreading.wire import messages as wire
from replicas.machine.log_commands import codec
from replicas.objects.containers.container import Container
from tests.system.situations.cancellations import pass_turns
from tests.system.situations.table import Subject, Use
from tests.system.situations.trials import Trial, check_plain, for_each_use, resolved

REACTION_S = 0.02
"""How long a call is delayed if its caller sends nothing more. The result must be the same if that is not enough."""
POLL_S = 0.0002
RIVAL_SLOT = 999
"""A call slot that the client does not reach."""

_rival_numbers = itertools.count(1)


class Place(enum.Enum):
    """Where a call is when its caller is stopped."""

    SENT = "on its way"
    OVERTAKEN = "on its way, and overtaken by its withdrawal"
    QUEUED = "queued in the group"


class Delay:
    """Delays the `step`th call that reaches a place, and calls `stop`. It works in the group's thread."""

    def __init__(self, group: LocalGroup, place: Place, step: int) -> None:
        self._group, self._place, self._left = group, place, step
        self._apply = group._leader.apply
        self._reaction: list[tuple[bytes, int | None]] | None = None
        self.stop: Callable[[], object] = lambda: None
        self.delayed: wire.Call | None = None
        self.is_over = False
        """Whether it delays nothing more. Only then may other threads and tasks make calls."""

    def __str__(self) -> str:
        return f"stopped with {self.delayed} {self._place.value}"

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        with mock.patch.object(self._group._leader, "apply", self._receive):
            try:
                yield
            finally:
                self._group.catch_up()
                self.is_over = True

    def _receive(self, command: bytes, kind: int | None = None) -> None:
        if self._reaction is not None:
            self._reaction.append((command, kind))
            return
        if self.is_over or not _is(wire.Call, command):
            self._apply(command, kind)
            return
        call = codec.decode(command)
        if self._place is Place.QUEUED:
            self._delay_in_group(call, command)
        else:
            self._delay_on_way(call, command)
        if self.delayed is not None or self._is_parked(call):
            self.is_over = True

    def _delay_on_way(self, call: wire.Call, command: bytes) -> None:
        entries = [(command, None), *self._stop_if_due(call)]
        last, _ = entries[-1]
        if self._place is Place.OVERTAKEN and _is(wire.Withdraw, last):
            entries.reverse()
        for entry in entries:
            self._apply(*entry)

    def _delay_in_group(self, call: wire.Call, command: bytes) -> None:
        with mock.patch.object(self._group._leader._workers, "run_until_idle"), self._rival_turn(call):
            self._apply(command)
            if self._is_parked(call):
                for entry in self._stop_if_due(call):
                    self._apply(*entry)
        self._group._leader._workers.run_until_idle()

    @contextlib.contextmanager
    def _rival_turn(self, call: wire.Call) -> Iterator[None]:
        """Give another caller the turn for the whole container, which defers writes."""
        target = self._group.machine.sessions[call.session].handles.get(call.handle)
        if not isinstance(target, Container) or target.turns.rewriter:
            yield
            return
        self._call_as_rival(call, "whole_turn", 1000, 1)
        yield
        self._call_as_rival(call, "end_turn", None)

    def _call_as_rival(self, call: wire.Call, operation: str, *arguments: Any) -> None:
        rival = wire.Call(call.session, RIVAL_SLOT, next(_rival_numbers), call.handle, operation, arguments, False)
        self._apply(codec.encode(rival))

    def _is_parked(self, call: wire.Call) -> bool:
        return self._group.machine.sessions[call.session].call_slots[call.call_slot].waiter is not None

    def _stop_if_due(self, call: wire.Call) -> list[tuple[bytes, int | None]]:
        """Count the call. If it is the one, stop its caller, and return the entry that follows, without applying it."""
        self._left -= 1
        if self._left:
            return []
        self.delayed = call
        self._reaction = reaction = []
        self.stop()
        with contextlib.suppress(queue.Empty):
            while not reaction:
                self._group._work.get(timeout=REACTION_S)()  # this thread also steps the client's session
        self._reaction = None
        return reaction


def _is(message_type: type, command: bytes) -> bool:
    return bool(command) and isinstance(codec.decode(command), message_type)


async def _cancel(trial: Trial, delay: Delay) -> bool:
    """Make the use in the current task, which `delay` cancels. Return whether the use has returned."""
    task, has_returned = asyncio.current_task(), False
    delay.stop = lambda: task.get_loop().call_soon_threadsafe(task.cancel)
    try:
        with delay.installed():
            await trial.call()
        has_returned = True
        await pass_turns()
    except asyncio.CancelledError:
        task.uncancel()
    else:
        assert delay.delayed is None, "the cancellation was lost"
    return has_returned


async def _interrupt(trial: Trial, delay: Delay, group: LocalGroup) -> bool:
    """Make the use, and raise KeyboardInterrupt where it waits for the delayed call. Return whether it has returned."""
    wait, caller, is_raised = group.own._wait, threading.current_thread(), False

    def interrupted_wait(call: Any, deadline: Any) -> bool:
        nonlocal is_raised
        if threading.current_thread() is caller and not is_raised:
            while not (call.completed or delay.delayed or delay.is_over):
                time.sleep(POLL_S)
            if delay.delayed:
                is_raised = True
                raise KeyboardInterrupt
        return wait(call, deadline)

    try:
        with mock.patch.object(group.own, "_wait", interrupted_wait), delay.installed():
            await trial.call()
    except KeyboardInterrupt:
        return False
    assert not is_raised, "the interrupt was lost"
    return True


def _after(delay: Delay, use: Use, *, is_async: bool) -> Use:
    """Return the use with a `meanwhile` that waits until the delay is over."""

    def in_thread(used: Any) -> None:
        while not delay.is_over:
            time.sleep(POLL_S)
        use.meanwhile(used)

    async def in_task(used: Any) -> None:
        while not delay.is_over:  # noqa: ASYNC110 - another thread sets it
            await asyncio.sleep(POLL_S)
        await resolved(use.meanwhile(used))

    if use.meanwhile is None:
        return use
    return dataclasses.replace(use, meanwhile=in_task if is_async else in_thread)


def check_stopped(place: Place, subject: Subject, group: LocalGroup) -> list[str]:
    """The caller gets its cancellation or interrupt and no other error, and the state is one that the use allows."""
    row = subject.row

    async def check_step(use: Use, delay: Delay) -> None:
        trial = await Trial(row, _after(delay, use, is_async=row.is_async), subject.make()).prepare()
        group.catch_up()
        async with trial.accompanied():
            if row.is_async:
                has_returned = await _cancel(trial, delay)
            else:
                has_returned = await _interrupt(trial, delay, group)
        if has_returned:
            await trial.expect(trial.after)
        else:
            await trial.expect(*trial.if_stopped)

    async def check(subject: Subject, use: Use) -> None:
        await check_plain(subject, use)  # registers a user's class, which takes calls from another thread
        for step in itertools.count(1):
            delay = Delay(group, place, step)
            try:
                await check_step(use, delay)
            except Exception as error:
                error.add_note(str(delay))
                raise
            if delay.delayed is None:
                return

    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", ".* never stored")  # which is true of an interrupted change of a nested value
        return for_each_use(subject, check)
