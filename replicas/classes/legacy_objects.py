# SPDX-License-Identifier: Apache-2.0
"""Converts objects of machine version 2, whose replicas ran each method themselves. A snapshot has their state as rows,
and the log after it has their calls (the *journal*), which are replayed here, each at its original time.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from types import FunctionType
from typing import Any, Final, NamedTuple

from dthreading.wire.classes.data import WRITERS
from replicas.classes.class_loader import Loaded
from replicas.classes.images import Image
from replicas.classes.instance import Instance
from replicas.classes.library import Clock
from replicas.classes.worker_messages import CallOutcome, Key, Stored, Tag

__all__ = ["Past", "replay", "restored"]

_CONTAINERS: Final[dict[str, Any]] = {
    "l": list, "s": set, "m": dict, "C": Counter, "O": OrderedDict, "d": defaultdict,
}  # fmt: skip
_TYPES: Final = {cls.__name__: cls for cls in (int, float, str, bytes, bool, list, tuple, object, *WRITERS)}


class Past(NamedTuple):
    """The result of replaying a journal."""

    stored: Stored
    """The resulting state; the very same object if there was no journal."""
    steps: list[tuple[int, Key, Any]]
    """The outcomes of the journal's calls that the log still has as waiting."""


def replay(
    stored: Stored, upgraded: Callable[[Loaded, int, Stored], Image], report_progress: Callable[[], None]
) -> Past:
    """Runs the journal.

    Args:
        stored: the object.
        upgraded: makes the instance of a class and version from a state.
        report_progress: called now and then, to show that the replay makes progress.

    """
    if not stored.journal:
        return Past(stored, [])
    replaying = _Replay(stored, upgraded, report_progress)
    for tag, *about in stored.journal:
        replaying.event(tag, about)
    return replaying.past()


class _Replay:
    def __init__(
        self, stored: Stored, upgraded: Callable[[Loaded, int, Stored], Image], report_progress: Callable[[], None]
    ) -> None:
        self._stored = stored._replace(journal=())
        self._upgraded, self._report_progress = upgraded, report_progress
        self._clock = Clock(lambda: 0.0)
        self._class = stored.version, stored.program
        self._instance: Instance | None = None
        self._waiting: dict[Key, tuple[str, bytes]] = {}
        """The waiting calls, while there is no instance."""
        self._still_waiting = {key for key, _ in stored.waiting}
        self._steps: dict[Key, tuple[int, Key, Any]] = {}

    def event(self, tag: int, about: list[Any]) -> None:
        if tag in {Tag.CLASS, Tag.RESET}:
            self._save()
            if tag == Tag.CLASS:
                version, program = about
                self._class = version, program
            else:
                self._stored = self._stored._replace(image=b"", tables={}, rows=())
        elif tag == Tag.WAITING:
            key, method, arguments = about
            self._waiting[key] = method, arguments
        elif tag == Tag.GONE and self._instance is None:
            (key,) = about
            self._waiting.pop(key, None)
        else:
            if tag == Tag.TIME:
                self._clock.told(*about)
            if (instance := self._instantiate()) is not None:
                self._run(instance, tag, about)

    def _run(self, instance: Instance, tag: int, about: list[Any]) -> None:
        if tag == Tag.TIME:
            instance.run_timers()
            instance.is_served = False
        else:
            handlers: dict[int, Any] = {Tag.CALL: instance.call, Tag.GONE: instance.gone, Tag.LEFT: instance.left}
            handlers[tag](*about)
        while True:
            self._steps |= {
                key: (step, key, value) for step, key, value in instance.steps if key in self._still_waiting
            }
            instance.steps = []
            instance.begin()
            if instance.is_served:
                return
            instance.serve()

    def _instantiate(self) -> Instance | None:
        if self._instance is None:
            version, program = self._class
            try:
                image = self._upgraded(Loaded(program, self._clock, dates=True), version, self._stored)
            except MemoryError:
                raise
            except Exception:  # noqa: BLE001 - it failed originally too, and changed nothing
                return None
            self._instance = Instance(image, self._clock, lambda _: self._report_progress())
            for key, payload in self._waiting.items():
                self._instance.waits(key, *payload)
            self._run(self._instance, Tag.GONE, [()])
        return self._instance

    def _save(self) -> None:
        instance, self._instance = self._instance, None
        if instance is not None:
            image, tables = instance.image.whole()
            written_by = self._class[0], instance.image.loaded.digest
            self._stored = self._stored._replace(written_by=written_by, image=image, tables=tables, rows=())
            self._waiting = {key: (one.method.name, one.arguments) for key, one in instance.waiting.items()}

    def past(self) -> Past:
        self._save()
        waiting = [(key, payload) for key, payload in self._waiting.items() if key in self._still_waiting]
        steps = self._steps | {key: (CallOutcome.SENT_ON, key, payload) for key, payload in waiting}
        return Past(self._stored._replace(waiting=waiting), [*steps.values()])


def restored(rows: Any, loaded: Loaded) -> Any:
    """Rebuilds an instance from its rows: one row for each mutable object, the instance's first."""
    things: list[Any] = []
    contents: list[list[Any]] = []
    for kind, *values in rows:
        if kind == "+":
            contents[-1] += values
            continue
        if kind == "o":
            things.append(object.__new__(loaded.things[values.pop(0)]))
        elif kind == "q":
            things.append(deque(maxlen=values.pop(0)))
        elif kind == "F":
            things.append(_function(loaded, values.pop(0), values.pop(0)))
        else:
            things.append(_CONTAINERS[kind]())
        contents.append(values)

    def value_of(value: Any) -> Any:
        if type(value) is not tuple:
            return value
        match value:
            case (int(number),):
                return things[number]
            case "t" | "f" as kind, *parts:
                return (tuple if kind == "t" else frozenset)(map(value_of, parts))
            case "n", name, *parts:
                return tuple.__new__(loaded.things[name], map(value_of, parts))
            case "M", owner, name:
                return getattr(value_of(owner), name)
            case "c", name:
                return _TYPES.get(name) or loaded.things[name]
        _, data = value
        return loaded.data.loads(data)

    # Containers that hash their contents are filled last, and in reverse, since an object comes after what refers to
    # it.
    ranks = [
        2 if isinstance(one, dict | set) else _has_frozen(values) for one, values in zip(things, contents, strict=True)
    ]
    for at in sorted(range(len(things)), key=lambda at: (ranks[at], -at)):
        _fill(things[at], [*map(value_of, contents[at])])
    return things[0]


def _has_frozen(values: Any) -> bool:
    return any(type(one) is tuple and (one[0] == "f" or _has_frozen(one[1:])) for one in values)


def _fill(thing: Any, values: list[Any]) -> None:
    if isinstance(thing, list | deque):
        thing.extend(values)
    elif isinstance(thing, set):
        thing.update(values)
    else:
        if isinstance(thing, defaultdict):
            thing.default_factory = values.pop(0)
        put = thing.__setitem__ if isinstance(thing, dict) else lambda *pair: object.__setattr__(thing, *pair)
        for name, value in zip(values[::2], values[1::2], strict=True):
            put(name, value)


def _function(loaded: Loaded, name: str, line: int) -> Any:
    for module, names in loaded.modules.items():
        codes = loaded.codes.get((module, name), ())
        if f"{module}.{name}" in loaded.things and codes:
            return loaded.things[f"{module}.{name}"]
        for code in codes:
            if code.co_firstlineno == line or len(codes) == 1:
                return FunctionType(code, vars(names))
    raise LookupError(f"there is no {name}")
