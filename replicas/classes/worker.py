# SPDX-License-Identifier: Apache-2.0
"""A worker without its I/O: takes the leader's messages, and runs their calls in batches, one object at a time."""

from __future__ import annotations

import contextlib
import sys
from collections import deque
from collections.abc import Callable, Container
from typing import Any, Final

from dthreading.wire.classes.instance_parts import state_of
from replicas.classes import legacy_objects
from replicas.classes.class_loader import Loaded
from replicas.classes.images import CallRefused, Image
from replicas.classes.initial_state import INITIAL_BYTES_MAX, initial_image
from replicas.classes.instance import Corrupted, Instance
from replicas.classes.library import Clock
from replicas.classes.new_fields import add_new_fields
from replicas.classes.worker_messages import MAKING, CallOutcome, Change, Done, Key, Stored, Tag, WorkerFailed, pack

__all__ = ["Worker"]

PROGRAMS_KEPT: Final = 64
"""The most programs that stay loaded for later objects."""


class _Run:
    """One object in this worker, starting from its state in the log."""

    def __init__(self, number: int, stored: Stored) -> None:
        self.number, self.name = number, stored.name
        self.stored: Stored | None = stored
        self.written_by, self.made_of = stored.written_by, stored.made_of
        self.initial: bytes | None = b""
        """The image of a new object. Empty: not computed yet; None: new objects differ."""
        self.instance: Instance | None = None
        self.refusal: tuple[Any, ...] = ()
        """If there is no instance, the step and value with which each call is answered."""
        self.pending: deque[tuple[Any, ...]] = deque()
        self.pending += [(Tag.CALL, key, *payload, False) for key, payload in stored.waiting if len(payload) == 3]

    def drop_calls(self, keys: Container[Key]) -> None:
        """Removes the pending calls that have one of these keys."""
        self.pending = deque(
            [(tag, key, *rest) for tag, key, *rest in self.pending if tag != Tag.CALL or key not in keys]
        )


class Worker:
    """Runs the objects that a leader has given to one worker process.

    Args:
        clock: the time that classes see.
        begins: called before any user code runs, with the run, the key and the object's name.
        is_alone: whether the worker has its own process, and uses the machine's clock.

    """

    def __init__(self, clock: Clock, begins: Callable[[int, Key, str], None], *, is_alone: bool = False) -> None:
        self._clock, self._begins, self._is_alone = clock, begins, is_alone
        self._programs: dict[bytes, Loaded] = {}
        self._runs: dict[int, _Run] = {}
        self._busy: dict[int, _Run] = {}
        self._key = MAKING
        self._told_ms = 0

    def step(self, message: tuple[Any, ...]) -> None:
        """Takes a message from the leader."""
        tag, number, self._told_ms, about = message
        if tag == Tag.LOAD:
            self._runs[number] = self._busy[number] = _Run(number, Stored(*about))
        elif tag == Tag.DROP:
            self._runs.pop(number, None)
            self._busy.pop(number, None)
        elif (run := self._runs.get(number)) is not None:
            if tag == Tag.GONE:  # at once: to run that call would be in vain
                run.drop_calls(about)
                if run.instance is not None:
                    run.instance.gone(*about)
                    return
            run.pending.append((tag, *about))
            self._busy[number] = run

    @property
    def due(self) -> bool:
        """Whether `take` has something to do."""
        return bool(self._busy)

    def take(self) -> Done | WorkerFailed:
        """Runs a batch of the object whose turn it is."""
        run = self._busy.pop(next(iter(self._busy)))
        self._clock.told(self._told_ms)
        try:
            return self._batch(run)
        except Corrupted as corrupted:
            self._runs, self._busy = {}, {}
            return WorkerFailed(run.number, self._key, *corrupted.args)

    def _batch(self, run: _Run) -> Done:
        stored = run.stored
        is_new = stored is not None and self._load(run, stored)
        instance = run.instance
        if instance is None:
            step, value = run.refusal
            steps = [(step, key, value) for tag, key, *_ in run.pending if tag == Tag.CALL]
            run.pending.clear()
            _, error, *_ = value if step == CallOutcome.REFUSED else ("", "")
            return Done(run.number, steps, b"", (), self._clock.time_ms(), None, False, False, error)
        loaded = instance.image.loaded
        loaded.enter()
        instance.begin()
        while run.pending or not instance.is_served:
            if instance.is_full:
                self._busy[run.number] = run
                break
            if not instance.is_served:
                instance.serve()
                continue
            tag, *about = run.pending.popleft()
            if tag == Tag.CALL:
                instance.call(*about)
            elif tag == Tag.LEFT:
                instance.left(*about)
            elif tag == Tag.RING:
                (are_timers_due,) = about
                if are_timers_due:
                    instance.run_timers()
                instance.is_served = not instance.waiting
        change = b""
        if instance.has_changed or is_new:
            is_just_made = stored is not None and not (stored.image or stored.rows or stored.journal or stored.rate)
            is_untouched = is_just_made and loaded.is_pure and not instance.has_changed  # however large it is
            is_as_made = is_untouched or self._is_as_made(run, instance.image)
            change = pack(Change(run.written_by, is_as_made, *instance.image.change()))
        asks_again = bool(instance.waiting) and not loaded.is_pure
        results = instance.steps, change, instance.seen, self._clock.time_ms(), instance.due_ms, asks_again
        instance.has_changed = False
        instance.steps, instance.seen = [], []
        return Done(run.number, *results, bool(instance.methods.left), instance.last_error)

    def _is_as_made(self, run: _Run, image: Image) -> bool:
        """Whether the state is that of a new object."""
        if len(image.root) > INITIAL_BYTES_MAX or image.has_tables:
            return False
        if run.initial == b"":
            self._key = MAKING
            self._begins(run.number, MAKING, run.name)
            run.initial = initial_image(image.loaded, run.made_of)
        return image.root == run.initial

    # --- from the log to an instance

    def _load(self, run: _Run, stored: Stored) -> bool:
        """Makes the run's instance. Returns whether its state differs from that in the log."""

        def begins(key: Key) -> None:
            self._key = key
            self._begins(run.number, key, run.name)

        run.stored = None
        begins(MAKING)
        try:
            loaded = self._loaded(stored.program)
            past = legacy_objects.replay(stored, self._upgraded, lambda: begins(MAKING))
            image = self._upgraded(loaded, stored.version, past.stored)
        except CallRefused as refusal:
            run.refusal = (
                CallOutcome.REFUSED,
                (refusal.args[0], f"{stored.name!r}: {refusal.args[1]}", *refusal.args[2:]),
            )
            return False
        except _NotMade as failure:
            run.refusal = CallOutcome.ANSWERED, failure.args
            return False
        except MemoryError:
            raise Corrupted("limit", "has run out of memory") from None
        if past.stored is not stored:
            image.unlogged()
        if stored.rate:
            image.me._set_rate(*stored.rate)  # noqa: SLF001 - the underscore is for callers
        is_resized = bool(stored.rate and image.capture())
        instance = run.instance = Instance(image, self._clock, begins)
        gone = {key for tag, key, *_ in run.pending if tag == Tag.GONE}
        instance.steps = [*past.steps]
        for key, payload in past.stored.waiting:
            if len(payload) == 2 and key not in gone:
                instance.waits(key, *payload)
        known = {key for _, key, _ in past.steps}
        run.drop_calls(known)
        run.written_by = stored.version, loaded.digest
        return is_resized or past.stored is not stored or not stored.image or run.written_by != stored.written_by

    def _loaded(self, program: bytes) -> Loaded:
        if program not in self._programs:
            try:
                loaded = Loaded(program, self._clock, dates=not self._is_alone, is_alone=self._is_alone)
            except ModuleNotFoundError as error:
                why = f"its class needs the package {error.name}: install that for {sys.executable} on each replica"
                raise CallRefused("class_mismatch", why, False) from None
            except MemoryError:
                raise
            except BaseException as error:  # noqa: BLE001 - whatever the user's code raises
                raise CallRefused("class_mismatch", f"its class cannot be made: {error!r}"[:500], True) from None
            if len(self._programs) >= PROGRAMS_KEPT:
                del self._programs[next(iter(self._programs))]
            self._programs[program] = loaded
        return self._programs[program]

    @staticmethod
    def _upgraded(loaded: Loaded, version: int, stored: Stored) -> Image:
        """Makes the instance, or restores and upgrades it, and captures its state."""
        loaded.enter()
        old, old_digest = stored.written_by
        image, is_edited = Image(loaded), old_digest != loaded.digest
        if not (stored.image or stored.rows):
            image.me = _construct(loaded, stored.made_of)
            image.capture(sys.maxsize)
            return image
        doing = "its state does not fit the class any more:"
        try:
            if stored.image:
                image.load(stored.image, stored.tables, is_edited=is_edited)
            else:
                image.me = legacy_objects.restored(stored.rows, loaded)
            if old < version and hasattr(loaded.cls, "upgrade"):
                doing = f"its state is of version {old}, and upgrade() raised"
                image.me.upgrade(old)
            elif is_edited:
                _add_new_attributes(image.me, loaded, stored.made_of)
            if is_edited:
                doing = "the default of a new field raised"
                add_new_fields(image.me)
        except MemoryError:
            raise
        except BaseException as error:  # noqa: BLE001 - whatever the user's code raises
            module, line = loaded.place_of(error)
            place = f" ({module}, line {line})" if line else ""
            raise CallRefused("class_mismatch", f"{doing} {error!r}"[:500] + place, True) from None
        if stored.rows or stored.written_by != (version, loaded.digest):
            image.capture(sys.maxsize)
        return image


class _NotMade(Exception):
    """`__init__` has raised; the arguments are the error for its caller."""


def _construct(loaded: Loaded, made_of: bytes) -> Any:
    try:
        arguments, named = loaded.data.loads(made_of)
        return loaded.cls(*arguments, **named)
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001 - its caller gets it
        raise _NotMade(*loaded.data.dumps_error(error, 64 * 1024), *loaded.place_of(error)) from None


def _add_new_attributes(me: Any, loaded: Loaded, made_of: bytes) -> None:
    """Adds the attributes that a new `__init__` makes, when the class was edited and `upgrade` does not apply."""
    held = state_of(me)
    with contextlib.suppress(_NotMade):  # it takes other arguments now
        for name, value in state_of(_construct(loaded, made_of)).items():
            if name not in held:
                object.__setattr__(me, name, value)
