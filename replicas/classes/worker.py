# SPDX-License-Identifier: Apache-2.0
"""A worker without its I/O: loads objects, chooses their classes, runs their calls, and reports the results.

`Worker` takes the leader's messages (`worker_messages.py`). An object stays in this worker from the leader's `LOAD` to
its `DROP`, and is meanwhile handled by a `ResidentObject`. Objects that have work take turns. Each turn runs one batch
of calls, and yields one `Done` with the calls' outcomes and the change of the state.

An object's first turn loads its state. `load_newest` chooses the version of the class for that. A class may *serve*
earlier versions: their programs stay attached, and their calls carry their version.

A `Done` with a change also says whether the object is back in its initial state, so that the group can drop it.
`initial_image` finds that state.
"""

import contextlib
import gc
import inspect
import sys
from collections import deque
from collections.abc import Callable, Container, Iterator
from functools import cached_property, lru_cache
from inspect import Parameter
from types import BuiltinFunctionType, FrameType
from typing import Any, Final, NamedTuple

import msgpack

from dthreading.wire import refusal_texts
from dthreading.wire.classes.call_formats import INHERITING_PREFIX
from dthreading.wire.classes.data import OMITTED, DataCodec
from dthreading.wire.classes.marks import ATTRIBUTE, is_public, parameters_of
from dthreading.wire.classes.program import SERVED_VERSIONS_MAX, version_prefix, without_version
from replicas.classes.class_loader import PURE, LoadedProgram
from replicas.classes.counts import floor_of
from replicas.classes.failures import CallRefused, Corrupted, StateCapacity
from replicas.classes.images import Image
from replicas.classes.instance import Instance
from replicas.classes.library import Clock, Count, Cycle, constant_copy
from replicas.classes.methods import GuardedMethod, Methods
from replicas.classes.restoring import MESSAGE_MAX, InitFailed, class_mismatch, make_image
from replicas.classes.results import OpenBatch
from replicas.classes.upgrades import edits_between, misread_in_calls
from replicas.classes.worker_messages import (
    MAKING,
    CallOutcome,
    Change,
    Done,
    Key,
    Stored,
    Tag,
    WorkerCall,
    WorkerFailed,
    pack,
)
from replicas.migration import legacy_objects
from replicas.migration.versions import ITEM_TABLES_SINCE

# --- The initial state of an object

INITIAL_BYTES_MAX: Final = 4 * 1024
"""A larger state is not compared with the initial one, since making that again may take long."""

_PURE_MODULES: Final = frozenset({"builtins", "thread", "weakrefset", "sre", "attr", "attrs", "types", *PURE})
"""The top-level packages whose functions may be called, without leading underscores."""

_IMPURE_BUILTINS: Final = frozenset({"id", "input", "print", "hash"})
"""The functions of `builtins` that do I/O, or whose results differ between processes. `open` belongs to `io`."""

_PURE_STAND_INS: Final = frozenset(function.__code__ for function in (constant_copy, Count.__init__, Cycle.__init__))
"""The code of those functions in `library.py` that may be called."""


class _Impure(BaseException):
    """Stops `__init__`. It is a BaseException, so that the user's `except Exception` does not catch it."""


def initial_image(loaded: LoadedProgram, encoded_arguments: bytes) -> bytes | None:
    """Returns the pickled state of a new instance; None if its constructor is impure or fails.

    An object that is back in its initial state can be dropped, since constructing it again gives the same state. This
    holds only if `__init__` is *pure*: it does not use the clock, a file or a random number. So `__init__` runs under a
    profile function, which stops it before its first call of anything that is not known to be pure.

    A profile function does not see calls of classes written in C, or calls from C to C, as in `map(id, items)`. Those
    count as pure.
    """
    is_pure = True  # a flag as well, since `__init__` may catch the exception

    def watch(frame: FrameType, event: str, function: BuiltinFunctionType) -> None:
        """The profile function. `function` is a builtin only for the events of C calls, and unused otherwise."""
        nonlocal is_pure
        calls_impure_python = event == "call" and not _is_pure_code(frame, loaded)
        calls_impure_c = event == "c_call" and not _is_pure_builtin(function)
        if calls_impure_python or calls_impure_c:
            is_pure = False
            raise _Impure

    image = Image(loaded)
    profiler = sys.getprofile()
    was_gc_enabled = gc.isenabled()
    try:
        arguments, named = loaded.codec.loads(encoded_arguments)
        gc.disable()  # else the finalizers of other objects would be watched too
        sys.setprofile(watch)
        try:
            image.user_object = loaded.cls(*arguments, **named)
        finally:
            sys.setprofile(profiler)
            if was_gc_enabled:
                gc.enable()
        image.capture()
    except MemoryError:
        raise
    except _Impure, Exception:  # noqa: BLE001 - whatever the user's code raises
        return None
    return image.root if is_pure else None


def _is_pure_code(frame: FrameType, loaded: LoadedProgram) -> bool:
    """Whether this Python function may be entered. The user's own always may, since its calls are checked too."""
    module = frame.f_globals.get("__name__") or "builtins"  # a generated method may have none
    # The generated `__new__` of a named tuple has the module name "namedtuple_CLASS".
    is_users = module in loaded.modules.by_name or module.startswith("namedtuple_")
    return is_users or frame.f_code in _PURE_STAND_INS or _is_pure_module(module)


def _is_pure_builtin(function: BuiltinFunctionType) -> bool:
    """Whether this function or method, which is written in C, may be called."""
    if function is sys.setprofile:  # the call that ends the watching
        return True
    module = function.__module__
    if not module:  # a method
        owner = function.__self__
        cls = owner if isinstance(owner, type) else type(owner)
        module = cls.__module__
    if module == "builtins" and function.__name__ in _IMPURE_BUILTINS:
        return False
    return _is_pure_module(module)


def _is_pure_module(name: str) -> bool:
    package, _, _ = name.partition(".")
    return package.lstrip("_") in _PURE_MODULES  # `_heapq` is the C part of `heapq`


# --- Choosing the version of a class, and serving earlier versions

type _LoadProgram = Callable[[bytes], LoadedProgram]

_EMPTY_BY_KIND: Final[dict[object, type]] = {Parameter.VAR_POSITIONAL: tuple, Parameter.VAR_KEYWORD: dict}


class LoadedObject(NamedTuple):
    """An object, with the version of its class that has loaded it."""

    image: Image
    version: int
    methods: Methods
    trouble: str
    """The reason why the group's newest version does not run the object. It is empty if that version does."""
    misread: list[str]
    """The classes that this version would misread in calls that have waited since before the class was changed."""


def load_newest(stored: Stored, load: _LoadProgram) -> LoadedObject:
    """Loads the object with its class, or if that fails, with the newest served version that can load it.

    Raises as `make_image` does.
    """
    try:
        if stored.fatal_upgrade:
            raise class_mismatch(stored.fatal_upgrade, outdated=True)
        return _load_as(load(stored.program), stored.version, stored, load, trouble="")
    except (CallRefused, InitFailed) as failure:
        trouble = f"{stored.name!r}: {failure.message}"
        stored_version, _ = stored.written_by
        for version, program in stored.served:
            if program and (version >= stored_version or not stored.image):
                with contextlib.suppress(CallRefused, InitFailed):
                    return _load_as(load(program), version, stored, load, trouble=trouble)
        raise


def _load_as(loaded: LoadedProgram, version: int, stored: Stored, load: _LoadProgram, *, trouble: str) -> LoadedObject:
    """Loads the object with one version of its class, provided that this can serve the versions which it names."""
    callers: dict[str, LoadedProgram | None] = {}
    for earlier, program in stored.served:
        if earlier not in loaded.options.serves:
            continue
        served = _load_former(program, load)
        if served is not None and (change := _change_of_interface(served, loaded)):
            raise class_mismatch(f"version {version} cannot serve version {earlier}, since {change}", outdated=True)
        callers[version_prefix(earlier)] = served
        if served is None or not served.options.serves:
            callers.setdefault("", served)
    own_prefix = version_prefix(version) if loaded.options.serves else ""
    callers[own_prefix] = loaded
    writer = _load_former(stored.writer, load)
    image = make_image(loaded, version, stored, writer)
    if stored.writer and writer is None:
        stored_version, _ = stored.written_by
        name = f"version {stored_version} of {loaded.cls.__name__}"
        image.warnings.append(f"{name} no longer loads, so stored values have stayed in their old places")
    misread = misread_in_calls(writer, loaded) if writer else []
    refusal = trouble or f"version {version} of {loaded.cls.__name__} does not serve this program's version"
    return LoadedObject(image, version, _VersionedMethods(loaded, callers, own_prefix, refusal), trouble, misread)


def _load_former(program: bytes, load: _LoadProgram) -> LoadedProgram | None:
    """Loads an earlier program. Returns None if the group lacks it, or if it fails, as when a package is gone."""
    if program:
        with contextlib.suppress(CallRefused):
            return load(program)
    return None


@lru_cache(4 * SERVED_VERSIONS_MAX)
def _change_of_interface(old: LoadedProgram, new: LoadedProgram) -> str:
    """Names a change by which arguments or results would be misread, if there is one. Many travel by position."""
    for edit in edits_between(old, new).values():
        if edit.breaks_calls and edit.after not in new.cls.__mro__:
            return f"the fields or members of {edit.name} have changed"
    for name, function in inspect.getmembers_static(old.cls, inspect.isfunction):
        successor = inspect.getattr_static(new.cls, name, None)
        if name == "upgrade" or not is_public(name) or not inspect.isfunction(successor):
            continue
        if not _takes_calls_of(parameters_of(function), parameters_of(successor)):
            return f"the parameters of {name}() have changed: put new ones last, with defaults"
    return ""


def _takes_calls_of(old: list[Parameter], new: list[Parameter]) -> bool:
    """Whether the parameters `new` can take the values that a program sends for `old`."""
    for before, after in zip(old, new, strict=False):
        if before.name != after.name or _EMPTY_BY_KIND.get(before.kind) is not _EMPTY_BY_KIND.get(after.kind):
            return False
    return all(_default_of(added) is not Parameter.empty for added in new[len(old) :])


def _default_of(parameter: Parameter) -> object:
    if parameter.kind in _EMPTY_BY_KIND:
        return _EMPTY_BY_KIND[parameter.kind]()
    return parameter.default


class _VersionedMethods(Methods):
    """The methods of the program `loaded`, by names that may begin with the caller's version.

    Args:
        callers: the program of each version that may call, by its prefix; None if the program is not known.
        own_prefix: the prefix of the version of `loaded`.
        refusal: the message for any other version.

    """

    def __init__(
        self, loaded: LoadedProgram, callers: dict[str, LoadedProgram | None], own_prefix: str, refusal: str
    ) -> None:
        super().__init__(loaded.cls)
        self.own_prefix = own_prefix
        self._callers = callers
        self._refusal = refusal
        self._found: dict[tuple[str, bool], GuardedMethod] = {}

    def find(self, name: str, *, private: bool = False) -> GuardedMethod:
        """Returns the method for the name in a call. Raises CallRefused if there is none, or its version is not served.

        With `private`, the call has been admitted before, so it goes on even if its version is no longer served.
        """
        if (found := self._found.get((name, private))) is not None:
            return found
        bare = without_version(name)
        prefix = name.removesuffix(bare)
        if prefix not in self._callers and not private:
            raise class_mismatch(self._refusal, outdated=True)
        if self.accepts_checks:
            bare = bare.removeprefix(INHERITING_PREFIX)
        method = super().find(bare, private=private)
        if prefix != self.own_prefix:
            method = _ServedMethod(method, self._callers.get(prefix))
        if not bare.startswith(ATTRIBUTE):  # callers choose the names of attributes
            self._found[name, private] = method
        return method


class _ServedMethod(GuardedMethod):
    """A method for the programs of another version, `caller`, which may have fewer or more parameters."""

    def __init__(self, method: GuardedMethod, caller: LoadedProgram | None) -> None:
        super().__init__(method.name, method.function)
        self._caller = caller
        self._surplus: list[Parameter] = []
        if caller is not None and inspect.isfunction(own := inspect.getattr_static(caller.cls, method.name, None)):
            self._surplus = parameters_of(own)[len(self.parameters) :]

    def _decode(self, arguments: bytes, codec: DataCodec) -> Any:
        values = super()._decode(self._without_surplus(arguments), codec)
        if type(values) is list:
            defaults = map(_default_of, self.parameters[len(values) :])
            values += [default for default in defaults if default is not Parameter.empty]
        return values

    def _without_surplus(self, arguments: bytes) -> bytes:
        """Drops the last arguments if only the caller's version has their parameters, and they are its defaults."""
        if self._caller is None or not self._surplus:
            return arguments
        count = len(self.parameters)
        with contextlib.suppress(Exception):  # the arguments are invalid, or a user's `__eq__` raises
            pairs = zip(self._caller.codec.loads(arguments)[count:], self._surplus, strict=True)
            if all(value is OMITTED or value == _default_of(parameter) for value, parameter in pairs):
                # The others stay encoded: the caller's codec would make instances of the wrong classes.
                return bytes(msgpack.packb(msgpack.unpackb(arguments, strict_map_key=False)[:count]))
        return arguments


# --- One object


class _Message(NamedTuple):
    """A message from the leader that waits for a batch. `Tag` describes the fields."""

    tag: int
    fields: tuple[Any, ...]

    @property
    def key(self) -> Key:
        """The call that a `CALL` or `GONE` is about."""
        key: Key = self.fields[0]
        return key


class _Failure(NamedTuple):
    """The outcome that each call gets if the instance could not be made."""

    outcome: CallOutcome
    value: tuple[object, ...]
    """The refusal or the encoded error; see `CallOutcome`."""
    for_operators: str = ""
    """The text for `Done.last_error`."""


class ResidentObject:
    """One object in a worker. It loads the object, handles its messages in batches, and reports the results.

    Args:
        number: the load id, which identifies the object in messages.
        stored: the object as the log has it.
        clock: the time that its class sees.
        load_program: returns the loaded form of an encoded program, or raises CallRefused.
        on_user_code: called with the call's key before any user code runs.
        capacity: the growth that is left for the states of all its worker's objects.

    """

    def __init__(
        self,
        number: int,
        stored: Stored,
        clock: Clock,
        load_program: _LoadProgram,
        on_user_code: Callable[[Key], None],
        capacity: StateCapacity,
    ) -> None:
        self.number = number
        self._capacity = capacity
        self._object: Stored | Instance | _Failure = stored
        """The first batch replaces what the log has with the instance, or with the reason why there is none."""
        self._clock = clock
        self._load_program = load_program
        self._on_user_code = on_user_code
        self._written_by = stored.written_by
        """The version and digest of the class that writes the state."""
        self._trouble = ""
        """The reason why an earlier version of the class runs the object, if one does."""
        self._warnings: tuple[str, ...] = ()
        """The warnings that the next `Done` reports."""
        self._init_arguments = stored.made_of
        self._pending = deque(_Message(Tag.CALL, call) for call in _calls_not_run(stored))

    def receive(self, tag: int, fields: tuple[Any, ...]) -> bool:
        """Takes a message about this object. Returns whether it has left work for a batch."""
        message = _Message(tag, fields)
        if tag == Tag.GONE:  # this cannot wait, or the call would run
            self._drop_calls([message.key])
            if isinstance(self._object, Instance):
                return self._object.withdraw(message.key)
            # There is no instance, so the message is queued for `_restore_waiters`.
        self._pending.append(message)
        return True

    def _drop_calls(self, keys: Container[Key]) -> None:
        remaining = [message for message in self._pending if message.tag != Tag.CALL or message.key not in keys]
        self._pending = deque(remaining)

    @property
    def has_work_left(self) -> bool:
        """Whether the last batch was full before all messages, waiters and watchers were handled."""
        if not isinstance(self._object, Instance):
            return bool(self._pending)
        return bool(self._pending) or not self._object.is_served or not self._object.watchers.are_served

    def run_batch(self) -> Done:
        """Loads the object if necessary, runs one batch of its calls, and reports the results."""
        is_new = False
        differs_from_log = False
        if isinstance(self._object, Stored):
            stored = self._object
            is_new = not (stored.image or stored.rows or stored.journal or stored.rate)
            differs_from_log = self._load(stored)
            if failure := self._track_capacity(is_new=is_new):
                self._object = stored  # a later call may find free capacity
                return self._fail_calls(failure)
            del stored  # a whole copy of the state
        if isinstance(self._object, _Failure):  # from this `_load` or an earlier one
            return self._fail_calls(self._object)
        instance = self._object
        assert isinstance(instance, Instance)
        self._run_pending(instance)
        change = b""
        if instance.has_changed or differs_from_log:
            change = self._pack_change(instance, is_new=is_new)
        return self._take_results(instance, change)

    def _track_capacity(self, *, is_new: bool) -> _Failure | None:
        """Makes a loaded instance count its growth against the capacity.

        Returns a failure if a new one does not fit.
        """
        if isinstance(self._object, Instance):
            try:
                self._object.image.track_capacity(self._capacity, is_new=is_new)
            except CallRefused as refusal:
                return _Failure(CallOutcome.REFUSED, refusal.args)
        return None

    def _run_pending(self, instance: Instance) -> None:
        """Handles messages until the batch is full. Before each message, resumes the waiters whose guards hold."""
        instance.image.loaded.modules.install()
        instance.batch.begin()
        instance.watchers.expire_results()
        instance.watchers.serve()  # also first, so that a series of full batches does not leave them out
        while (self._pending or not instance.is_served) and not instance.batch.is_full:
            if not instance.is_served:
                instance.serve()
                continue
            tag, fields = self._pending.popleft()
            if tag == Tag.CALL:
                instance.call(WorkerCall(*fields))
            elif tag == Tag.LEFT:
                instance.session_ended(*fields)
            elif tag == Tag.RING:
                (are_timers_due,) = fields
                if are_timers_due:
                    instance.run_timers()
                instance.recheck_guards()
            # A queued `GONE` needs nothing more: `_restore_waiters` has applied it.
        instance.watchers.serve()

    # --- Reporting

    def _pack_change(self, instance: Instance, *, is_new: bool) -> bytes:
        """Encodes the change for the log. `is_new` says that this batch has constructed the object."""
        image = instance.image
        # A new, unchanged object of a pure class is in its initial state, even if it is too large to compare.
        is_untouched = is_new and image.loaded.modules.is_pure and not instance.has_changed
        is_as_made = is_untouched or self._equals_new_object(image)
        hunks, tables = image.take_changes()
        return pack(Change(self._written_by, is_as_made, hunks, tables))

    def _equals_new_object(self, image: Image) -> bool:
        """Whether the state is known to be that of a new object. A large state is not compared."""
        if len(image.root) > INITIAL_BYTES_MAX or image.has_tables:
            return False
        return image.root == self._initial_image

    @cached_property
    def _initial_image(self) -> bytes | None:
        """The image of a new object; None if new objects may differ from each other."""
        assert isinstance(self._object, Instance)
        self._on_user_code(MAKING)
        return initial_image(self._object.image.loaded, self._init_arguments)

    def _take_results(self, instance: Instance, change: bytes) -> Done:
        """Returns the results of the batch, and clears them."""
        # Impure code may read the clock, so its guards can become true without a change of the state.
        asks_again = bool(instance.waiting.by_key) and not instance.image.loaded.modules.is_pure
        steps, seen = instance.batch.take()
        instance.has_changed = False
        warnings, self._warnings = self._warnings, ()
        return Done(
            load_id=self.number,
            steps=steps,
            change=change,
            seen=seen,
            now_ms=self._clock.monotonic_ms(),
            due_ms=instance.compute_due_ms(),
            asks_again=asks_again or instance.watchers.need_rechecks,
            listens=bool(instance.methods.left),
            last_error=self._trouble or instance.errors.last,  # after `compute_due_ms`, which may log an error
            warnings=warnings,
        )

    def _fail_calls(self, failure: _Failure) -> Done:
        """Fails one batch of the pending calls. The log gets each call together with its error."""
        batch = OpenBatch(self._clock)
        batch.begin()
        error_bytes = len(pack(failure.value))
        while self._pending and not batch.is_full:
            tag, fields = self._pending.popleft()
            if tag == Tag.CALL:
                call = WorkerCall(*fields)
                batch.record(failure.outcome, call.key, failure.value)
                batch.add_bytes(len(call.arguments) + error_bytes)
        return Done(
            load_id=self.number,
            steps=batch.steps,
            change=b"",
            seen=(),
            now_ms=self._clock.monotonic_ms(),
            due_ms=None,
            asks_again=False,
            listens=False,
            last_error=failure.for_operators,
            has_failed_to_load=True,
        )

    # --- Loading the instance

    def _load(self, stored: Stored) -> bool:
        """Sets `_object` to an instance or a failure. Returns whether there is a state that differs from the log's."""
        self._on_user_code(MAKING)
        try:
            past = legacy_objects.replay(stored, make_image, lambda: self._on_user_code(MAKING))
            image, version, methods, self._trouble, misread = load_newest(past.stored, self._load_program)
        except CallRefused as refusal:
            message = f"{stored.name!r}: {refusal.message}"
            error = refusal.code, message, *refusal.details
            self._object = _Failure(CallOutcome.REFUSED, error, for_operators=message)
            return False
        except InitFailed as failure:
            self._object = _Failure(CallOutcome.ANSWERED, failure.error)
            return False
        except MemoryError:
            raise Corrupted("limit", "has run out of memory") from None
        self._report_warnings(image, stored.name)
        differs_from_log = _finish_loading(image, stored._replace(version=version))
        if stored.machine_version >= ITEM_TABLES_SINCE:
            image.allow_item_tables()
        self._object = Instance(image, methods, self._clock, self._on_user_code, fence_floor=floor_of(methods, stored))
        self._restore_waiters(self._object, past, misread)
        self._written_by = version, image.loaded.digest
        return differs_from_log

    def _report_warnings(self, image: Image, name: str) -> None:
        """Warns the leader and the callers, unless this worker has given the same warning for another object."""
        for text in image.warnings:
            if text not in image.loaded.warnings_given:
                image.loaded.warnings_given.add(text)
                sys.stderr.write(f"warning: {text}\n")
                self._warnings += (f"object {name!r}: {text}",)

    def _restore_waiters(self, instance: Instance, past: legacy_objects.ReplayResult, misread: list[str]) -> None:
        """Gives a new instance the calls that were waiting at guards and have not been withdrawn.

        A call is refused if its arguments name one of the classes in `misread`.
        """
        withdrawn = {message.key for message in self._pending if message.tag == Tag.GONE}
        instance.batch.steps += past.steps
        unlogged = dict(past.stored.watchers)
        for key, payload in (*past.stored.waiting, *unlogged.items()):
            match payload:
                case method, arguments if key not in withdrawn:  # it waits at a guard
                    if any(name.encode() in arguments for name in misread):
                        refusal = class_mismatch("the class of an argument has changed meanwhile", outdated=True)
                        instance.batch.record(CallOutcome.REFUSED, key, refusal.args)
                    else:
                        instance.restore_waiter(key, method, arguments, is_read=key in unlogged)
        self._drop_calls({key for _, key, _ in past.steps})  # the replay of a journal has run these already


def _calls_not_run(stored: Stored) -> Iterator[WorkerCall]:
    """Yields the logged calls that no worker has run. Those that wait at guards have a shorter payload."""
    for key, payload in stored.waiting:
        match payload:
            case method, arguments, may_wait:
                # The call is in the log, so its answer must be too.
                yield WorkerCall(key, method, arguments, may_wait, is_read=False)


def _finish_loading(image: Image, stored: Stored) -> bool:
    """Completes an image that was made from `stored`. Returns whether it must be logged even if no call changes it."""
    is_replayed = bool(stored.journal)
    if is_replayed:  # the image was loaded from the result of the replay, which the log does not have
        image.mark_unlogged()
    is_resized = False
    if stored.rate:  # a rate limiter whose limit was changed
        image.user_object._set_rate(*stored.rate)  # noqa: SLF001 - private only so that clients cannot call it
        is_resized = image.capture() > 0
    is_class_changed = stored.written_by != (stored.version, image.loaded.digest)
    lacks_image = not stored.image
    return is_resized or is_replayed or is_class_changed or lacks_image


# --- The worker

PROGRAMS_CACHED_MAX: Final = 64
"""The most programs that stay loaded for later objects."""


class Worker:
    """Runs the objects that a leader has given to one worker process.

    Args:
        clock: the time that classes see.
        on_user_code: called before any user code runs, with the load id, the call's key and the object's name.
        is_alone: whether the worker has its own process, and uses the machine's clock.

    """

    def __init__(self, clock: Clock, on_user_code: Callable[[int, Key, str], None], *, is_alone: bool = False) -> None:
        self._clock = clock
        self._on_user_code = on_user_code
        self._is_alone = is_alone
        self._capacity = StateCapacity()
        self._programs: dict[bytes, LoadedProgram] = {}
        self._residents: dict[int, ResidentObject] = {}
        self._busy: dict[int, ResidentObject] = {}
        """The objects that have work, in the order of their turns."""
        self._running_call = MAKING
        """The call to blame if the worker fails."""
        self._leader_ms = 0
        """The time in the leader's last message."""

    def step(self, message: tuple[Any, ...]) -> None:
        """Takes a message from the leader. A message for an object that was dropped is ignored."""
        tag, number, now_ms, fields = message
        self._leader_ms = now_ms
        if tag == Tag.LOAD:
            self._add_object(number, Stored(*fields))
        elif tag == Tag.DROP:
            self._residents.pop(number, None)
            self._busy.pop(number, None)
        elif tag == Tag.CAPACITY:
            self._capacity.set(*fields)
        elif tag == Tag.STEADY:
            self._clock.split(*fields)
        elif resident := self._residents.get(number):
            has_work = resident.receive(tag, fields)
            if has_work:
                self._busy[number] = resident

    def _add_object(self, number: int, stored: Stored) -> None:
        name = stored.name  # the function below must not keep all of `stored` alive

        def on_user_code(key: Key) -> None:
            self._running_call = key
            self._on_user_code(number, key, name)

        resident = ResidentObject(number, stored, self._clock, self._load_program, on_user_code, self._capacity)
        self._residents[number] = resident
        self._busy[number] = resident

    @property
    def due(self) -> bool:
        """Whether `take` has something to do."""
        return bool(self._busy)

    def take(self) -> Done | WorkerFailed:
        """Runs a batch of the object whose turn it is. Call it only while `due` is true."""
        resident = self._busy.pop(next(iter(self._busy)))
        self._clock.advance_to(self._leader_ms)
        try:
            done = resident.run_batch()
        except Corrupted as corrupted:  # the whole worker is unusable, so it drops all its objects
            self._residents = {}
            self._busy = {}
            return WorkerFailed(resident.number, self._running_call, corrupted.code, corrupted.message)
        if resident.has_work_left:
            self._busy[resident.number] = resident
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
            why = refusal_texts.MISSING_PACKAGE.format(subject="its class", package=error.name) + advice
            raise class_mismatch(why, outdated=False) from None
        except MemoryError:
            raise
        except BaseException as error:  # noqa: BLE001 - whatever the user's code raises
            # `outdated` keeps the client from registering the class again, which would not help.
            why = f"its class cannot be made: {error!r}"[:MESSAGE_MAX]
            raise class_mismatch(why, outdated=True) from None
        if len(self._programs) >= PROGRAMS_CACHED_MAX:
            oldest = next(iter(self._programs))
            del self._programs[oldest]
        self._programs[program] = loaded
        return loaded
