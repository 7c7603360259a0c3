# SPDX-License-Identifier: Apache-2.0
"""Chooses the version of a class that runs an object, and takes the calls of the versions which that one serves.

The programs of a served version stay attached, and their calls carry their version.
"""

import contextlib
import inspect
from collections.abc import Callable
from functools import lru_cache
from inspect import Parameter
from typing import Any, Final, NamedTuple

import msgpack

from dthreading.wire.classes.call_marks import INHERITING_PREFIX
from dthreading.wire.classes.data import OMITTED, DataCodec
from dthreading.wire.classes.marks import ATTRIBUTE, is_public, parameters_of
from dthreading.wire.classes.options import SERVED_VERSIONS_MAX, version_prefix, without_version
from replicas.classes.class_loader import LoadedProgram
from replicas.classes.failures import CallRefused
from replicas.classes.images import Image
from replicas.classes.layouts import edits_between, misread_in_calls
from replicas.classes.methods import GuardedMethod, Methods
from replicas.classes.restoring import InitFailed, class_mismatch, make_image
from replicas.classes.worker_messages import Stored

__all__ = ["Serving", "load_newest"]

type _LoadProgram = Callable[[bytes], LoadedProgram]

_EMPTY_BY_KIND: Final[dict[object, type]] = {Parameter.VAR_POSITIONAL: tuple, Parameter.VAR_KEYWORD: dict}


class Serving(NamedTuple):
    """A loaded object."""

    image: Image
    version: int
    methods: Methods
    trouble: str
    """Why the group's newest version does not run it; empty if that does."""
    misread: list[str]
    """The classes that it would misread in the calls which have waited since before the class was changed."""


def load_newest(stored: Stored, load: _LoadProgram) -> Serving:
    """Loads the object with its class; if that fails, with the newest served class that can. Raises as `make_image`."""
    try:
        return _load_present(stored, load)
    except (CallRefused, InitFailed) as failure:
        trouble = f"{stored.name!r}: {failure.message}"
        stored_version, _ = stored.written_by
        for version, program in stored.served:
            if program and (version >= stored_version or not stored.image):
                with contextlib.suppress(CallRefused, InitFailed):
                    return _load_as(load(program), version, stored, load, trouble=trouble)
        raise


def _load_present(stored: Stored, load: _LoadProgram) -> Serving:
    if stored.fatal_upgrade:
        raise class_mismatch(stored.fatal_upgrade, outdated=True)
    return _load_as(load(stored.program), stored.version, stored, load, trouble="")


def _load_as(loaded: LoadedProgram, version: int, stored: Stored, load: _LoadProgram, *, trouble: str) -> Serving:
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
    return Serving(image, version, _VersionedMethods(loaded, callers, own_prefix, refusal), trouble, misread)


def _load_former(program: bytes, load: _LoadProgram) -> LoadedProgram | None:
    """Returns None if the group lacks the class, or if it no longer loads: a package that it needs may be gone."""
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
        callers: by that prefix, the class of each version that may call; None if it is not known.
        own_prefix: that of the version of `loaded`.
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
        """With `private`, the call has been admitted before, so it goes on even if its version is no longer served."""
        if (found := self._found.get((name, private))) is not None:
            return found
        bare = without_version(name)
        prefix = name.removesuffix(bare)
        if prefix not in self._callers and not private:
            raise class_mismatch(self._refusal, outdated=True)
        if self.takes_marks:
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
