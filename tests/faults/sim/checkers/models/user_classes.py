# SPDX-License-Identifier: Apache-2.0
"""Models of objects of users' classes: the class itself, run directly, with the semantics of its decorators.

Each call waits until an entry records a worker's result. The model repeats the call and must agree: calls are
atomic; the oldest call whose guard holds runs first; nothing runs before it is due or at a time in the past; a
new version takes over the state before anything else happens, or leaves it to a version that it serves.
"""

import time
from copy import deepcopy
from functools import cache
from math import ceil
from typing import TYPE_CHECKING, Any, Final
from unittest import mock

from dthreading.wire.classes import marks
from dthreading.wire.classes.call_formats import digest_of, without_checks
from dthreading.wire.classes.program import without_version
from dthreading.wire.messages import Status
from replicas.classes.class_loader import LoadedProgram
from replicas.classes.images import Image
from replicas.classes.library import Clock
from replicas.classes.worker_messages import AT, LEFT, CallOutcome
from replicas.machine import log_commands
from tests.faults.sim.checkers.models.base import WAITS, Caller, Model, Raises, Waiting
from tests.faults.sim.classes import ALL_VERSIONS, DATA, OFFICE, SIGHT, TILLS, Version

if TYPE_CHECKING:
    from tests.faults.sim.checkers.models.reference import Reference

__all__ = ["Object", "defined", "ran"]

_ANY_ERROR: Final = object()


class Object(Model):
    """An object of a user class. Its arguments are the class's name, constructor arguments and requested version."""

    kind = "Object"
    reads = ("look",)
    read_with = SIGHT

    def made(self) -> None:
        self._check(self.arguments)
        self.number = self.reference.made
        self.now_ms = 0
        self.me: Any = None
        self.version = 0
        self.has_failed_upgrade = False
        self.state: tuple[int, ...] = ()
        self.fresh = True
        self.missed: list[int] = []
        self.passed: list[tuple[Any, ...]] = []
        self.waiting = self.line()
        self.unfinished_change = b""

    @property
    def present(self) -> Version:
        """The version of its class that the group has."""
        known = self.reference.classes.get((self.key[0], self.arguments[0]))
        if known is None:
            raise Raises("class_mismatch")
        return known

    @property
    def running(self) -> Version:
        """The version that runs its methods."""
        return _version(self.arguments[0], self.version)

    def _is_served(self, method: str) -> bool:
        running = self.running
        prefixes = [_version(running.name, number).prefix for number in (running.number, *running.serves)]
        return method.removesuffix(without_version(method)) in prefixes

    def _check(self, arguments: tuple[Any, ...]) -> None:
        present = self.present
        if (present.number, present.digest) != arguments[2:] and arguments[2] not in present.serves:
            raise Raises("class_mismatch")

    def admits(self, arguments: tuple[Any, ...]) -> bool:
        self._check(arguments)
        return arguments[:2] == self.arguments[:2]

    def call(self, caller: Caller, arguments: tuple[Any, ...]) -> Any:
        if caller.operation == "reset_as" and arguments[0] not in {self.present.number, *self.present.serves}:
            self.reference.seen.append("object: a reset's version was not served")
            raise Raises("class_mismatch")
        if caller.operation in {"reset", "reset_as"}:
            self.discard()
            self.reference.seen += ["object: it was reset"] + ["object: it was reset as a version"] * bool(arguments)
            return None
        if caller.operation == "follow":
            name, data, seen = arguments
            self.park(caller, self.waiting, data=[name, DATA.loads(data), seen, False])
            return WAITS
        name, data, *waits = arguments
        name = without_checks(name)
        self.park(caller, self.waiting, data=[name, DATA.loads(data), waits != [False], False])
        return WAITS

    def discard(self) -> None:
        """Forget the instance, so that the next call makes a new one."""
        self.me, self.fresh, self.has_failed_upgrade, self.state = None, True, False, (self.reference.slot,)

    def starts_timeout(self, waiting: Waiting) -> bool:
        *_, was_guard_false = waiting.data
        return bool(was_guard_false)

    def ended(self, session: int) -> None:
        self.missed.append(session)

    # --- what a worker has done

    def _find(self, key: tuple[int, ...]) -> Waiting | None:
        return next((waiting for waiting in self.waiting if waiting.caller[:3] == key), None)

    def counts(self, entry: log_commands.Ran) -> bool:
        """Return whether an entry is valid: it continues from the current state, and its callers are still waiting."""
        needed = [key for step, key, _ in entry.steps if step != CallOutcome.WAITS and key[0]]
        heard = [key[2] for _, key, _ in entry.steps if key[:2] == LEFT]
        return entry.after == self.state and all(map(self._find, needed)) and set(heard) <= set(self.missed)

    def receive(self, entry: log_commands.Ran) -> None:
        """Apply a valid entry. The parts of a change have no effect before the last."""
        change = self.unfinished_change + entry.change if entry.part else entry.change
        if entry.is_whole:
            self.ran(entry._replace(change=change))
        else:
            self.state, self.unfinished_change = entry.name, change
            self.reference.seen.append("object: a change came in parts")

    def ran(self, entry: log_commands.Ran) -> None:
        """Apply and check the results of a run."""
        reference = self.reference
        assert entry.now_ms >= self.now_ms, "the object's time went backwards"
        self.state, self.now_ms = entry.name, entry.now_ms
        is_run = any(step != CallOutcome.REFUSED for step, _, _ in entry.steps) or bool(entry.change)
        with mock.patch.object(time, "time", return_value=entry.now_ms / 1000):
            former_version = self.version
            if is_run or self.present.serves:
                self._bring()
            is_upgraded = 0 < former_version < self.version
            for step, key, value in entry.steps:
                self.passed.append(self.view())
                if key[0] and (waiting := self._find(key)) is not None:
                    self._step(waiting, step, value)
                elif key == AT:
                    self._uncalled(value)
                elif key[:2] == LEFT:
                    self.missed.remove(key[2])
                    for one in self._marked("left"):
                        one(self.me, str(key[2]))
            if is_run:
                assert not any(map(self._can_go_on, self.waiting)), (
                    f"{self.key}: a waiter could proceed but was not woken"
                )
                assert not any(map(self._is_behind, self.waiting)), f"{self.key}: a follower was not told of a change"
                due = [ceil(when * 1000) for one in self._marked("at") if (when := vars(one)["at"](self.me))]
                assert entry.due_ms == min(due, default=None), f"{self.key} is due at {due}, not {entry.due_ms}"
        was_fresh, self.fresh = self.fresh, self.me is None or (self._is_as_made() if entry.change else self.fresh)
        reference.seen += ["object: it is back in its initial state"] * (self.fresh and not was_fresh)
        reference.seen += ["object: it was upgraded without a call"] * (is_upgraded and not entry.steps)
        reference.seen += ["object: several calls in one entry"] * (len(entry.calls) > 1)

    def _is_as_made(self) -> bool:
        return [*vars(self.me).items()] == [*vars(self._new()).items()]

    def _new(self) -> Any:
        arguments, named = DATA.loads(self.arguments[1])
        return self.running.cls(*arguments, **named)

    def _bring(self) -> None:
        """Create the instance, or upgrade it to the current version, on first use."""
        present, former = self.present, self.me
        if former is None:
            self.version = present.number
            self.me = self._new()
        elif self.version != present.number:
            try:
                self._upgrade_to(present)
                self.reference.seen.append("object: its class was upgraded")
            except LookupError:
                self._upgrade_to(_version(present.name, max(present.serves)))
                self.has_failed_upgrade = True
                self.reference.seen.append("object: it stayed with a served version")

    def _upgrade_to(self, version: Version) -> None:
        upgraded = object.__new__(version.cls)
        vars(upgraded).update(deepcopy(vars(self.me)))
        if hasattr(upgraded, "upgrade"):
            upgraded.upgrade(self.version)
        self.me, self.version = upgraded, version.number

    def _step(self, waiting: Waiting, step: int, value: Any) -> None:
        if waiting.caller.operation == "follow":
            self._step_follower(waiting, step)
            return
        name, values, waits, is_asked = waiting.data
        if self.present in TILLS and not is_asked and not self._is_served(name):
            assert step == CallOutcome.REFUSED, f"{waiting.caller} is not served"
            waiting.leave()
            self.refused(waiting, "class_mismatch")
            self.reference.seen.append("object: a caller's version was not served")
            return
        name = without_version(name)
        if step == CallOutcome.REFUSED:
            assert name == "crash", f"{waiting.caller} is refused: {value}"
            waiting.leave()
            self.refused(waiting, "runtime")
            return
        assert name != "crash", "no worker survives this call"
        before = self.waiting[: self.waiting.index(waiting)] if is_asked else self.waiting
        assert not any(map(self._can_go_on, before)), f"{waiting.caller} goes before one who has waited longer"
        if self._marked("left") and waiting.caller.operation == "call":
            self.reference.has(waiting.caller.session, self)
        if self.present is OFFICE and name == "lead" and step == CallOutcome.ANSWERED and value:
            self.me._fence = max(self.me._fence, DATA.loads(value) - 1)  # fences may skip numbers
        outcome = self._run(waiting.caller.session, name, values)
        if isinstance(outcome, list) and waits:
            assert step in {CallOutcome.WAITS, CallOutcome.SENT_ON}, f"{waiting.caller} is to wait"
            waiting.data = [*outcome, True, True]
            if not is_asked:
                self.waiting.remove(waiting)
                self.waiting.append(waiting)
                self.reference.said.append((*waiting.caller[:3], int(Status.PARKED), None))
            return
        self.reference.seen += ["object: another call let one go on"] * is_asked
        waiting.leave()
        if outcome is _ANY_ERROR:
            assert value[0] == "LookupError", value
            outcome = value
        elif name == "sight" and outcome == self.canonical(value):
            outcome = value
        self.told(waiting, False if isinstance(outcome, list) else outcome)

    def _step_follower(self, waiting: Waiting, step: int) -> None:
        news = self._news_for(waiting)
        assert step == (CallOutcome.WAITS if news is None else CallOutcome.ANSWERED), f"{waiting.caller} has {news}"
        if news is not None:
            self.reference.seen += ["object: a follower was woken"] * self.starts_timeout(waiting)
            waiting.leave()
            self.told(waiting, news)
        elif not self.starts_timeout(waiting):
            waiting.data[-1] = True
            self.waiting.remove(waiting)
            self.waiting.append(waiting)
            self.reference.said.append((*waiting.caller[:3], int(Status.PARKED), None))

    def _news_for(self, follower: Waiting) -> bytes | None:
        name, values, seen, _ = follower.data
        result = self._run(follower.caller.session, name, values)
        return None if digest_of(result) == seen else result

    def _is_behind(self, waiting: Waiting) -> bool:
        return waiting.caller.operation == "follow" and self.starts_timeout(waiting) and bool(self._news_for(waiting))

    def _run(self, session: int, name: str, values: list[Any]) -> Any:
        """Run a method, and return its encoded result or where it waits."""
        marks.present.caller = str(session)
        while self._holds(name, values):
            before = deepcopy(vars(self.me))
            try:
                method = getattr(self.me, name)
                result = method(*values[: method.__code__.co_argcount - 1])  # a later version may send more
            except LookupError:
                self.me.__dict__ = before
                self.reference.seen.append("object: a call failed half way")
                return _ANY_ERROR
            if not isinstance(result, marks.Later):
                return DATA.dumps(result)
            name, values = result.method.__name__, list(result.arguments)
        return [name, values]

    def _can_go_on(self, waiting: Waiting) -> bool:
        return waiting.caller.operation != "follow" and bool(waiting.data[3]) and self._holds(*waiting.data[:2])

    def _holds(self, name: str, values: list[Any]) -> bool:
        guard = getattr(type(self.me), name).__dict__.get("when")
        return guard is None or bool(guard(self.me, *values[: guard.__code__.co_argcount - 1]))

    def _marked(self, mark: str) -> list[Any]:
        names = dir(type(self.me))
        return [one for name in names if mark in getattr(one := getattr(type(self.me), name), "__dict__", ())]

    def _uncalled(self, name: str) -> None:
        function = getattr(type(self.me), name)
        assert ceil(vars(function)["at"](self.me) * 1000) <= self.now_ms, "it is done before it is due"
        function(self.me)
        self.reference.seen.append("object: something was due")

    # --- what may be seen

    def initial(self) -> bool:
        return self.fresh

    def view(self) -> tuple[Any, ...]:
        return (None if self.me is None else DATA.dumps(self.me.sight()),)

    def views(self) -> list[tuple[Any, ...]]:
        """Include the intermediate views, since a read may have run between two calls of one entry."""
        passed, self.passed = self.passed, []
        return [*passed, self.view()]

    @staticmethod
    def canonical(answer: Any) -> Any:
        """A dict that the worker keeps as a table has another encoding, and is decoded as a plain dict."""
        return DATA.dumps(DATA.loads(answer)) if isinstance(answer, bytes) else answer

    def shown(self, shown: Any) -> tuple[Any, ...]:
        """Return the view of the stored image, as the next worker would load it."""
        if not shown.pickled.image:
            return (None,)
        image = Image(_loaded(self.arguments[0], shown.written_by[0]))
        image.load(shown.pickled.image, shown.pickled.tables)
        return (self.canonical(DATA.dumps(image.user_object.sight())),)


def _version(name: str, number: int) -> Version:
    return next(version for version in ALL_VERSIONS if (version.name, version.number) == (name, number))


@cache
def _loaded(name: str, number: int) -> LoadedProgram:
    return LoadedProgram(_version(name, number).program, Clock(lambda: 0.0), dates=False)


def ran(reference: Reference, entry: log_commands.Ran) -> None:
    """Apply the results of a worker's run, whose calls are in the log by now."""
    model = next(
        (one for one in reference.objects.values() if isinstance(one, Object) and one.number == entry.object), None
    )
    if model is not None:
        reference.touched.add(model.key)
        if model.counts(entry):
            model.receive(entry)
        else:
            reference.seen.append("object: an entry did not count")


def _may_go_back(known: Version, earlier: Version, models: list[Object]) -> bool:
    """An upgrade must have failed, and no data of a later version may be lost."""
    if earlier == known or not all(model.fresh for model in _newer(earlier, models)):
        return False
    return any(model.has_failed_upgrade and model.version == earlier.number for model in models)


def _newer(version: Version, models: list[Object]) -> list[Object]:
    return [model for model in models if model.me is not None and model.version > version.number]


def defined(reference: Reference, coming: log_commands.Define) -> None:
    """Apply the definition of a new class, or of a new version of one."""
    version = next(version for version in ALL_VERSIONS if version.program == coming.program)
    known = reference.classes.get((coming.namespace, version.name))
    concerned = [
        model
        for model in reference.objects.values()
        if isinstance(model, Object) and (model.key[0], model.arguments[0]) == (coming.namespace, version.name)
    ]
    if known is not None and known.number >= version.number:
        if not _may_go_back(known, version, concerned):
            return
        reference.seen.append("object: its class went back")
        for model in _newer(version, concerned):
            model.discard()
            reference.seen.append("object: it was made anew when its class went back")
    reference.classes[coming.namespace, version.name] = version
    for model in concerned:
        reference.touched.add(model.key)
        model.state = (reference.slot,)
        model.has_failed_upgrade = False
    if known is not None and {known.number, *known.serves} & {version.number, *version.serves}:
        return
    for session in reference.sessions.values():
        for handle, meant in session.handles.items():
            if meant in concerned:
                session.handles[handle] = "class_mismatch"
                meant.attached -= 1  # type: ignore[union-attr]
