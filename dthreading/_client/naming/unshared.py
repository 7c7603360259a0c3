# SPDX-License-Identifier: Apache-2.0
"""Warns of a variable at the top of a file whose object is private, although its line reads like one that shares it.

There are two such lines: one whose automatic name this process has used already, and one that calls its class with a
subscript, as in `Queue[int]()`.

The object stays private, since programs rely on that: a script that holds its lock while it imports itself would wait
for ever, and a `Queue[int]()` may carry items that cannot be pickled. For the same programs' sake, the warning is only
printed.

With servers or a naming mode, `automatic_names.warn_of_private` reports private objects instead. Of the calls with a
subscript it reports only the first in a process, and leaves the others to this module.
"""

import contextlib
from types import FrameType
from typing import Final

from dthreading._client.process.interpreter import CO_OPTIMIZED
from dthreading._client.process.printed_warnings import warn_once
from dthreading._client.settings.config import NAMING_VARIABLE, is_naming_unconfigured
from dthreading._client.settings.projects import place_of
from dthreading._system.modules.lazy_import import loading

__all__ = ["warn_if_subscripted", "warn_of_taken_name"]

_reported: Final[set[tuple[str, str]]] = set()
"""The file and variable of each warning so far. The line is left out, since it changes as a reloaded file is edited."""


def warn_of_taken_name(frame: FrameType, instance: object, variable: str) -> None:
    """Warns that `instance`, which `frame` assigns to `variable`, is private because its automatic name is in use."""
    if not is_naming_unconfigured():
        return
    name = _name_to_report(frame, variable)
    if name is None:
        return
    is_replicated_class = getattr(type(instance), "_proxy_kind", "") == "Object"  # its keywords are the user's own
    if is_replicated_class:
        sharing = f"make it with dthreading.objects.named({name!r}, {type(instance).__name__}) and its arguments"
        silencing = f"set {NAMING_VARIABLE}=auto"
    else:
        sharing = f"pass name={name!r}"
        silencing = "pass private=True"
    warn_once(
        f"{_line_of(frame)}: {name} is private, so no other process shares it. This process has made an object of that"
        " name before: the file was run again, or both run and imported, or the variable was assigned before, or"
        f" another file has the same module name. To share it, {sharing}; no other file may use that name. To keep it"
        f" private, {silencing}"
    )


def warn_if_subscripted(frame: FrameType, kind: str) -> None:
    """Warns of a call such as `jobs = Queue[int]()` in `frame`, if it would make a shared object without `[int]`."""
    if frame.f_code.co_flags & CO_OPTIMIZED:
        return  # a function, whose objects are private either way
    with contextlib.suppress(Exception):  # failing to give advice must not keep the object from being made
        with loading():
            from dthreading._client.naming import automatic_names  # noqa: PLC0415 - brings `opcode`
        attribute = automatic_names.attribute_for_advice(frame)
        if attribute is None or (name := _name_to_report(frame, attribute)) is None:
            return
        *_classes, variable = attribute.split(".")
        warn_once(
            f"{_line_of(frame)}: {name} is private, so no other process shares it, because its class is called with a"
            f" subscript. To share it, move that into an annotation, as in `{variable}: {kind}[int] = {kind}()`."
            " To keep it private, pass private=True"
        )


def _name_to_report(frame: FrameType, variable: str) -> str | None:
    """Returns the variable's name with its module, and notes it as reported. Returns None if no warning is due."""
    place = place_of(frame.f_globals, frame.f_code.co_filename)
    is_typed_in = not place.module  # code without a module, as at a prompt, never shares its unnamed objects
    key = place.file, variable
    if is_typed_in or key in _reported:
        return None
    _reported.add(key)
    return f"{place.module}.{variable}"


def _line_of(frame: FrameType) -> str:
    return f"{frame.f_code.co_filename}:{frame.f_lineno}"
