# SPDX-License-Identifier: Apache-2.0
"""Checks at a proxy's first use that its name stands for the object that the program expects.

A name that the program has not written out in full can mislead. Suppose that a module has `jobs = Queue()` at its top,
and is edited to `jobs = PriorityQueue()` and reloaded. The variable still gives the same name, under which the group
has the former queue. `check_definition` handles such automatic names. `check_callers_project` handles a subclass that
gives itself a name.

`Proxy.resolve` calls both. They contact the group only if there is a reason for doubt.
"""

import gc
from types import CodeType
from typing import Any, Final, NamedTuple

from dthreading._client.discovery.admin_client import ask_any
from dthreading._client.discovery.advice import advised
from dthreading._client.handles import lifetimes
from dthreading._client.holds.records import definitions, first_changes, stop_keeping
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.naming.names import Name, mint
from dthreading._client.session.calls import READ, Target
from dthreading._client.transport import runtime
from dthreading._system.advice import assignment
from dthreading.errors import (
    AmbiguousName,
    NotAllowed,
    ObjectMismatch,
)
from dthreading.wire.messages import Lifetime

_HELD_KINDS: Final = kinds_of(Family.LOCK, Family.SEMAPHORE)
"""The kinds whose former version `_retire` does not delete, since the group replaces an unused one by itself.

A deletion could take a lock from a process that has just acquired it.
"""


class _Definition(NamedTuple):
    """The statement of the program that an automatic name has stood for."""

    file: str
    source: CodeType | None
    kind: str
    arguments: object


def check_definition(named: Name, target: Target, arguments: object, class_name: str) -> None:
    """Checks and records the first use of a proxy with an automatic name, which is derived from its variable.

    Such a name may stand for another object than the program expects, in three cases:

    - With servers, two files may have the same module name. The second one's object raises `AmbiguousName`.
    - A file may be edited and executed again. If a variable's class or arguments have changed with it, the new object
      takes the place of the old one, unless that is still in use. Arguments that differ without an edit are computed,
      like a time in a container's initial content, and are left to the group.
    - A file may be executed again after this process has changed one of its containers or replicated objects. A script
      under `%run` then expects a new object, and a page of Streamlit may expect the old one. Only the author knows
      which, so the object raises `AmbiguousName`.

    `arguments` are those that an edit may have changed.

    Raises:
        AmbiguousName: another file has an object of that name, or this process had changed the object already.
        ObjectMismatch: the object was edited, and its former version is in use.

    """
    assert named.place is not None
    new = _Definition(named.place.file, named.source, target.kind, arguments)
    old: _Definition = definitions.setdefault(target.address, new)
    if old.file != new.file:
        raise AmbiguousName(
            f"{old.file} and {new.file} have the same module name, so both have an object {target.name!r}: pass name="
            " or private=True in one of them"
        )
    if (old.kind, old.arguments) != (new.kind, new.arguments) and old.source != new.source:
        _retire(target, old)
        first_changes.pop(target.address, None)
    elif first_changes.get(target.address, named.moment) < named.moment:
        raise AmbiguousName(_executed_again_text(new.file, named.attribute, target, class_name))
    definitions[target.address] = new


def _executed_again_text(file: str, attribute: str, target: Target, class_name: str) -> str:
    start = f"{file} was executed again, and its unnamed {class_name} {attribute!r} has the earlier execution's data"
    if target.kind != "Object":
        return f"{start}, which this process has changed. To keep it, pass name=. To start afresh, pass private=True"
    return (
        f"{start}: this process has called a method of it that is not marked @reads. To keep the data, write"
        f" named({attribute!r}, {class_name}). To start afresh, write private({class_name}). Both functions are in"
        " dthreading.objects, and take the constructor's arguments after the class"
    )


_without_object: Final[set[tuple[str, str, str]]] = set()
"""The addresses at which `check_callers_project` has found nothing, so that `with Ledger():` asks only once."""


def check_callers_project(named: Name, target: Target, class_name: str) -> None:
    """Raises AmbiguousName if a subclass has named itself, and its caller's project has an object of that name.

    Such a subclass belongs to its own project, and not to its caller's. But earlier releases stored its object in the
    caller's project, and the program may expect that data. A named object exists only while it has data or is in use.
    """
    assert named.callers_place is not None
    folder = named.callers_place.namespace(named=True)
    former = Target(folder, target.name, target.kind, (), target.lifetime, target.group)
    if folder == target.namespace or target.lifetime != Lifetime.NAMED or former.address in _without_object:
        return
    _wait_for_group(target)
    if any(obj["kind"] == target.kind for obj in _look_up(former)):
        raise AmbiguousName(
            f"{class_name} gives itself the name {target.name!r}, so it belongs to the project {target.namespace}. But"
            f" that name has data or is in use in its caller's project, {folder}. To go on with that object, set"
            f" {assignment('DTHREADING_NAMESPACE', folder)} for the programs that are to share it. Otherwise stop those"
            f" that use it, and drop any data with `{advised('delete', target.name, namespace=folder)}`"
        )
    _without_object.add(former.address)


def _retire(target: Target, old: _Definition) -> None:
    """Removes the former version of an edited object, or raises ObjectMismatch if that is still in use."""
    _detach_unused(target)
    try:
        shown = _look_up(target)
        is_in_use = any(obj["attached"] or obj["holders"] for obj in shown)
    except NotAllowed:
        shown, is_in_use = [], True  # this process is not allowed to look, so it assumes the worst
    if is_in_use:
        raise ObjectMismatch(
            f"the class or arguments of {target.name!r} were edited, and the former {old.kind} is still in use: restart"
            " the programs that use it, or pass private=True"
        )
    if shown and old.kind not in _HELD_KINDS:
        lifetimes.delete(target.name, namespace=target.namespace)


def _detach_unused(target: Target) -> None:
    """Returns once the group has detached the proxies that this process no longer has."""
    stop_keeping()
    gc.collect()  # a module's functions and globals form a cycle
    for _ in range(2):  # they are detached behind the next attachment, so a second one is answered after them
        _wait_for_group(target)


def _wait_for_group(target: Target) -> None:
    """Attaches a new object in the target's group, and waits for an answer. This also starts the embedded group."""
    probe = lifetimes.Pin(Target(target.namespace, mint("probe"), "Lock", (), Lifetime.PRIVATE, target.group))
    runtime.client(target.group).call(probe.target, "locked", (), READ)


def _look_up(target: Target) -> list[Any]:
    """Returns a list with the group's description of the object that has the target's name. Empty if there is none."""
    client: Any = runtime.client(target.group)
    if runtime.is_in_process():
        objects = client.describe("locks", (target.name,))
    else:
        objects = ask_any(client.settings, "locks", (target.name,))
    return [obj for obj in objects if (obj["namespace"], obj["name"]) == (target.namespace, target.name)]
