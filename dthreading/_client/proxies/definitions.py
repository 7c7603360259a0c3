# SPDX-License-Identifier: Apache-2.0
"""Notices when this process uses one automatic name for two different things, which the group would take for one.

- With servers, two files may have the same module name. The second one's object raises `AmbiguousName`.
- A file may be edited and executed again. If a variable's class or arguments have changed with it, the new object takes
  the place of the old one, unless that is still in use. Arguments that differ without an edit are computed, like a time
  in a container's initial content, and are left to the group.
"""

import gc
from types import CodeType
from typing import Any, Final, NamedTuple

from dthreading._client.calls import runtime
from dthreading._client.discovery.admin_client import ask_any
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.naming.names import Name, mint
from dthreading._client.proxies import lifetimes
from dthreading._client.proxies.process_records import definitions, stop_keeping
from dthreading._client.session.calls import READ, Target
from dthreading.errors import AmbiguousName, NotAllowed, ObjectMismatch
from dthreading.wire.messages import Lifetime

__all__ = ["check"]

_HELD_KINDS: Final = kinds_of(Family.LOCK, Family.SEMAPHORE)
"""The group replaces an unused one by itself. A deletion could take it from a process that has just acquired it."""


class _Definition(NamedTuple):
    """What a name has stood for."""

    file: str
    source: CodeType | None
    kind: str
    arguments: object


def check(named: Name, target: Target, arguments: object) -> None:
    """Records the first use of a proxy with an automatic name. `arguments` are those that an edit may have changed.

    Raises:
        AmbiguousName: another file has an object of that name.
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
    definitions[target.address] = new


def _retire(target: Target, old: _Definition) -> None:
    """Makes room for the edited object, or raises ObjectMismatch."""
    _detach_unused(target)
    try:
        shown = _look_up(target)
        is_in_use = any(obj["attached"] or obj["holders"] for obj in shown)
    except NotAllowed:
        shown, is_in_use = [], True  # for all that this process may know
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
    client = runtime.client(target.group)
    for _ in range(2):  # they are detached behind the next attachment, so a second one is answered after them
        probe = lifetimes.Pin(Target(target.namespace, mint("probe"), "Lock", (), Lifetime.PRIVATE, target.group))
        client.call(probe.target, "locked", (), READ)


def _look_up(target: Target) -> list[Any]:
    """The group's description of the object with the target's name, if there is one."""
    client: Any = runtime.client(target.group)
    if runtime.is_in_process():
        objects = client.describe("locks", (target.name,))
    else:
        objects = ask_any(client.settings, "locks", (target.name,))
    return [obj for obj in objects if (obj["namespace"], obj["name"]) == (target.namespace, target.name)]
