# SPDX-License-Identifier: Apache-2.0
"""A worker without its I/O: takes the leader's messages, and runs their calls in batches, one object at a time.

A *run* is the stay of one object in this worker, from the leader's `LOAD` to its `DROP`. Runs that have work take
turns, and each turn yields one `Done` with the calls' outcomes and the change of the state (`worker_messages.py`).
"""

import sys
from collections.abc import Callable
from typing import Any, Final

from dthreading.wire import refusal_texts
from replicas.classes.class_loader import LoadedProgram
from replicas.classes.failures import Corrupted
from replicas.classes.library import Clock
from replicas.classes.object_run import ObjectRun
from replicas.classes.restoring import MESSAGE_MAX, class_mismatch
from replicas.classes.state_room import StateRoom
from replicas.classes.worker_messages import MAKING, Done, Key, Stored, Tag, WorkerFailed

__all__ = ["Worker"]

PROGRAMS_KEPT: Final = 64
"""The most programs that stay loaded for later objects."""


class Worker:
    """Runs the objects that a leader has given to one worker process.

    Args:
        clock: the time that classes see.
        on_user_code: called before any user code runs, with the run's number, the call's key and the object's name.
        is_alone: whether the worker has its own process, and uses the machine's clock.

    """

    def __init__(self, clock: Clock, on_user_code: Callable[[int, Key, str], None], *, is_alone: bool = False) -> None:
        self._clock = clock
        self._on_user_code = on_user_code
        self._is_alone = is_alone
        self._room = StateRoom()
        self._programs: dict[bytes, LoadedProgram] = {}
        self._runs: dict[int, ObjectRun] = {}
        self._busy: dict[int, ObjectRun] = {}
        """The runs that have work, in the order of their turns."""
        self._running_call = MAKING
        """The call to blame if the worker fails."""
        self._leader_ms = 0
        """The time in the leader's last message."""

    def step(self, message: tuple[Any, ...]) -> None:
        """Takes a message from the leader. A message for a run that has ended is ignored."""
        tag, number, now_ms, fields = message
        self._leader_ms = now_ms
        if tag == Tag.LOAD:
            self._begin_run(number, Stored(*fields))
        elif tag == Tag.DROP:
            self._runs.pop(number, None)
            self._busy.pop(number, None)
        elif tag == Tag.ROOM:
            self._room.set(*fields)
        elif tag == Tag.STEADY:
            self._clock.split(*fields)
        elif number in self._runs:
            run = self._runs[number]
            has_work = run.receive(tag, fields)
            if has_work:
                self._busy[number] = run

    def _begin_run(self, number: int, stored: Stored) -> None:
        name = stored.name  # the function below must not keep all of `stored` alive

        def on_user_code(key: Key) -> None:
            self._running_call = key
            self._on_user_code(number, key, name)

        run = ObjectRun(number, stored, self._clock, self._load_program, on_user_code, self._room)
        self._runs[number] = run
        self._busy[number] = run

    @property
    def due(self) -> bool:
        """Whether `take` has something to do."""
        return bool(self._busy)

    def take(self) -> Done | WorkerFailed:
        """Runs a batch of the object whose turn it is. Call it only while `due` is true."""
        run = self._busy.pop(next(iter(self._busy)))
        self._clock.advance_to(self._leader_ms)
        try:
            done = run.run_batch()
        except Corrupted as corrupted:  # the whole worker is unusable, so all its runs end
            self._runs = {}
            self._busy = {}
            return WorkerFailed(run.number, self._running_call, corrupted.code, corrupted.message)
        if run.has_work_left:
            self._busy[run.number] = run
        return done

    def _load_program(self, program: bytes) -> LoadedProgram:
        """Returns the loaded program, from the cache if possible. Raises CallRefused if its code fails."""
        if program in self._programs:
            return self._programs[program]
        replaces_datetime = not self._is_alone  # the real `datetime.now()` agrees only with the machine's clock
        try:
            loaded = LoadedProgram(program, self._clock, dates=replaces_datetime, is_alone=self._is_alone)
        except ModuleNotFoundError as error:
            advice = f"install that for {sys.executable} on each replica"
            why = f"its class {refusal_texts.MISSING_PACKAGE} {error.name}: {advice}"
            raise class_mismatch(why, outdated=False) from None
        except MemoryError:
            raise
        except BaseException as error:  # noqa: BLE001 - whatever the user's code raises
            # `outdated` keeps the client from registering the class again, which would not help.
            why = f"its class cannot be made: {error!r}"[:MESSAGE_MAX]
            raise class_mismatch(why, outdated=True) from None
        if len(self._programs) >= PROGRAMS_KEPT:
            oldest = next(iter(self._programs))
            del self._programs[oldest]
        self._programs[program] = loaded
        return loaded
