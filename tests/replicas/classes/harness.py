# SPDX-License-Identifier: Apache-2.0
"""Harness for user-defined classes, without I/O: a state machine with a leader and workers, and a plain reference."""

import importlib.util
import itertools
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from dthreading.objects.bundling.bundler import pack
from dthreading.testing.local.local_group import LocalWorkers
from dthreading.wire.classes import marks
from dthreading.wire.classes.data import DataCodec
from dthreading.wire.classes.marks import parameters_of
from dthreading.wire.classes.program import READY
from dthreading.wire.versions import MACHINE_VERSION
from replicas.classes.methods import GuardedMethod
from replicas.classes.worker_messages import CallOutcome, Key, Stored, Tag
from replicas.machine import log_commands
from replicas.machine.core import Effects, Machine
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Configuration, EntryKind, Member
from tests.replicas.machine.harness import Bench, Handle

NOW_S = 1_700_000_000.0

_numbers = itertools.count(1)


def module_of(text: str, folder: Path) -> Any:
    """Imports that text as a module. It is written to a file, since the bundler reads a class's source."""
    name = f"written_{next(_numbers)}"
    file = folder / f"{name}.py"
    file.write_text(text, encoding="utf-8")
    spec = importlib.util.spec_from_file_location(name, file)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    spec.loader.exec_module(module)
    return module


class Led(Bench):
    """A state machine with a leader whose workers run after each entry, unless `holds` is set."""

    def __init__(self, version: int = MACHINE_VERSION) -> None:
        settings = Limits(machine_version=version).to_settings()
        super().__init__(Machine(Configuration("test", 1, (Member(1, "r1", b"1"),), settings)))
        self.now_s, self.holds, self.name = NOW_S, False, ""
        self.data = DataCodec({})
        self._ballots = itertools.count(1)
        self._lead()

    def _lead(self) -> None:
        self._workers: LocalWorkers | None = None
        self.leads(next(self._ballots))
        self._workers = LocalWorkers(self.machine, lambda: self.now_s, lambda: self.now_s, self._apply)
        self.go_on()

    def _apply(self, value: bytes, kind: int = EntryKind.COMMAND) -> Effects:
        effects = super().apply(value, kind)
        if self._workers is not None:
            self._workers.applied(effects)
        return effects

    def apply(self, value: bytes, kind: int = EntryKind.COMMAND) -> Effects:
        effects = self._apply(value, kind)
        self.go_on()
        return effects

    def go_on(self, seconds: float = 0) -> None:
        """Advances the clock, and runs the workers until they are idle."""
        self.now_s += seconds
        if self._workers is not None and not self.holds:
            self._workers.run_until_idle()

    def again(self) -> None:
        """Fails over: restores the state from a snapshot, with a new leader and new workers."""
        whole = self.machine.dump()
        self.machine = Machine.restore([whole])
        assert self.machine.dump() == whole
        self._lead()

    def bring(self, cls: type, version: int = 1) -> None:
        """Registers the class. Later classes are registered as new versions of the first."""
        packed = pack(cls)
        self.name = self.name or packed.program.name
        module = self.name.rpartition(".")[0]
        parts = [
            part._replace(module=module) if part.module == cls.__module__ else part for part in packed.program.parts
        ]
        program = packed.program._replace(name=self.name, parts=tuple(parts))
        self.data = DataCodec(packed.classes)
        self.do(log_commands.Define("n", version, program.encode(), replaces=True))

    def attach(self, *arguments: Any, name: str = "it") -> Handle:
        """Attaches a new client to the object."""
        return self.open().attach("Object", name, self.name, self.data.dumps([[*arguments], {}]))

    def say(self, handle: Handle, method: str, *values: Any) -> Any:
        """Calls the method, and returns its result or raises its error."""
        return self.result(handle.call(method, self.data.dumps([*values])))

    def result(self, answer: Any) -> Any:
        if type(answer) is tuple:
            raise self.data.loads_error(*answer[:2])
        return self.data.loads(answer) if type(answer) is bytes else answer

    def logged_since(self, count: int) -> int:
        """The size in bytes of the log entries after the first `count`."""
        return sum(len(entry.value) for entry in self.log[count:])


class Replica(Led):
    """One replicated object of a class, called with ordinary arguments."""

    def __init__(self, cls: type, *arguments: Any) -> None:
        super().__init__()
        self._cls = cls
        self.bring(cls)
        self.handle = self.attach(*arguments)

    def call(self, name: str, *arguments: Any) -> Any:
        """What the caller gets: a value, or the exception raised."""
        function = getattr(self._cls, name)
        function = getattr(function, "fget", function)
        values = GuardedMethod(name, function).bind(arguments, {}) if parameters_of(function) else []
        return self.say(self.handle, name, *values)


class Plain:
    """The same class, as Python runs it."""

    def __init__(self, cls: type, *arguments: Any, **named: Any) -> None:
        self.me = cls(*arguments, **named)

    def call(self, name: str, *arguments: Any, caller: str = "") -> Any:
        marks.present.caller = caller
        value = getattr(type(self.me), name)
        result = value.fget(self.me) if isinstance(value, property) else getattr(self.me, name)(*arguments)
        return list(result) if hasattr(result, "__next__") else True if result is self.me else result


def outcome_of(side: Any, call: Iterable[Any]) -> Any:
    """The type and value of a call's result, or the name of its error, for comparison."""
    name, *arguments = call
    try:
        result = side.call(name, *arguments)
    except Exception as error:
        return type(error).__name__
    return (type(result).__name__, result) if not hasattr(result, "__next__") else ("list", list(result))


def stored_object(source: str, folder: Path, *arguments: Any, **fields: Any) -> Stored:
    """A new object "it" of the class `A` in that source, as a leader sends it to a worker."""
    program = pack(module_of(source, folder).A).program._replace(name="app.A")
    parts = (part if part.module == READY else part._replace(module="app") for part in program.parts)
    program = program._replace(parts=tuple(parts))
    made_of = DataCodec({}).dumps([[*arguments], {}])
    return Stored("it", program.encode(), 1, made_of, (0, ""), b"", {}, (), (), ())._replace(**fields)


def call_message(run: int, number: int, method: str, *values: Any, is_read: bool = False) -> tuple[Any, ...]:
    """A leader's message with a call whose key is `(1, 0, number)`."""
    return Tag.CALL, run, 0, ((1, 0, number), method, DataCodec({}).dumps([*values]), True, is_read)


def answers(steps: Iterable[tuple[int, Key, Any]]) -> dict[int, Any]:
    """The results of the calls that have returned, by their numbers."""
    results = {key[2]: value for step, key, value in steps if step == CallOutcome.ANSWERED}
    return {number: DataCodec({}).loads(value) if type(value) is bytes else value for number, value in results.items()}
