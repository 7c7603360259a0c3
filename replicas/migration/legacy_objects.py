# SPDX-License-Identifier: Apache-2.0
"""Converts objects of machine version 2, whose replicas ran each method themselves.

A snapshot has such an object's state as rows (see `legacy_rows`). The log after the snapshot has its calls (the
*journal*), which `replay` runs again, each at its original time.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from replicas.classes.class_loader import LoadedProgram
from replicas.classes.images import Image
from replicas.classes.instance import Instance
from replicas.classes.library import Clock
from replicas.classes.methods import Methods
from replicas.classes.worker_messages import CallOutcome, Key, Step, Stored, Tag, WorkerCall

type _MakeImage = Callable[[LoadedProgram, int, Stored], Image]


class ReplayResult(NamedTuple):
    """The result of replaying a journal."""

    stored: Stored
    """The resulting state."""
    steps: list[Step]
    """The outcomes of the journal's calls that are still waiting according to the log."""


def replay(stored: Stored, make_image: _MakeImage, report_progress: Callable[[], None]) -> ReplayResult:
    """Runs the journal.

    Args:
        stored: the object.
        make_image: makes or restores the instance, given its loaded class, that class's version and the state.
        report_progress: called now and then, to show that the replay makes progress.

    """
    if not stored.journal:
        return ReplayResult(stored, [])
    state = _Replay(stored, make_image, report_progress)
    for tag, *fields in stored.journal:
        state.apply(tag, fields)
    return state.finish()


class _Replay:
    """An object while its journal is replayed. The instance is made when an event needs it."""

    def __init__(self, stored: Stored, make_image: _MakeImage, report_progress: Callable[[], None]) -> None:
        self._stored = stored._replace(journal=(), writer=b"")
        """The state from which the next instance is made. `_unload` updates it."""
        self._make_image = make_image
        self._report_progress = report_progress
        self._clock = Clock(lambda: 0.0)  # only the journal's times move it
        self._version = stored.version
        self._program = stored.program
        self._instance: Instance | None = None
        self._waiting: dict[Key, tuple[str, bytes]] = {}
        """The method and the arguments of each waiting call, while there is no instance."""
        self._unanswered = {key for key, _ in stored.waiting}
        """The calls that the log has not answered. The outcomes of all other calls are discarded."""
        self._steps: dict[Key, Step] = {}
        """The latest step of each unanswered call."""

    def apply(self, tag: int, fields: list[Any]) -> None:
        """Applies one event of the journal. `Tag` describes the fields."""
        if tag == Tag.CLASS:
            self._unload()
            self._version, self._program = fields
        elif tag == Tag.RESET:
            self._unload()
            self._stored = self._stored._replace(image=b"", tables={}, rows=())
        elif tag == Tag.WAITING:
            key, method, arguments = fields
            self._waiting[key] = method, arguments
        elif tag == Tag.GONE and self._instance is None:
            (key,) = fields
            self._waiting.pop(key, None)
        else:
            if tag == Tag.TIME:  # before the instance is made, and even if that fails
                self._clock.advance_to(*fields)
            if (instance := self._ensure_instance()) is not None:
                self._run(instance, tag, fields)

    def _run(self, instance: Instance, tag: int, fields: list[Any]) -> None:
        """Applies an event that needs the instance."""
        if tag == Tag.TIME:
            instance.run_timers()
            instance.recheck_guards()
        elif tag == Tag.CALL:
            instance.call(WorkerCall(*fields))
        elif tag == Tag.GONE:
            instance.waiting.discard(*fields)
        else:
            assert tag == Tag.LEFT
            instance.session_ended(*fields)
        self._serve(instance)

    def _serve(self, instance: Instance) -> None:
        """Resumes all waiters whose guards hold, and collects the steps."""
        while True:
            steps, _reads = instance.batch.take()
            for outcome, key, value in steps:
                if key in self._unanswered:
                    self._steps[key] = outcome, key, value
            instance.batch.begin()
            if instance.is_served:
                return
            instance.serve()

    def _ensure_instance(self) -> Instance | None:
        """Returns the instance, which is made on first use; None if making it fails."""
        if self._instance is None:
            try:
                loaded = LoadedProgram(self._program, self._clock, dates=True)
                image = self._make_image(loaded, self._version, self._stored)
            except MemoryError:
                raise
            except Exception:  # noqa: BLE001 - it failed originally too, and changed nothing
                return None
            self._instance = Instance(image, Methods(loaded.cls), self._clock, lambda _: self._report_progress())
            for key, (method, arguments) in self._waiting.items():
                self._instance.restore_waiter(key, method, arguments)
            self._serve(self._instance)
        return self._instance

    def _unload(self) -> None:
        """Moves the instance's state and waiters to `_stored` and `_waiting`, and drops the instance."""
        instance = self._instance
        if instance is not None:
            self._instance = None
            image, tables = instance.image.last_capture()
            written_by = self._version, instance.image.loaded.digest
            self._stored = self._stored._replace(written_by=written_by, image=image, tables=tables, rows=())
            self._waiting = {key: (call.method.name, call.arguments) for key, call in instance.waiting.by_key.items()}

    def finish(self) -> ReplayResult:
        """Ends the replay. Each call that still waits is reported as `SENT_ON`, which records its present method."""
        self._unload()
        waiting = [(key, call) for key, call in self._waiting.items() if key in self._unanswered]
        steps = self._steps | {key: (CallOutcome.SENT_ON, key, payload) for key, payload in waiting}
        return ReplayResult(self._stored._replace(waiting=waiting), [*steps.values()])
