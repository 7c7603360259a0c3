# SPDX-License-Identifier: Apache-2.0
"""What the embedded group does about one name in several projects: it warns their programs, or moves the object.

Up to version 0.2.0, `manage.py` and `requirements.txt` marked no project, so the folders of a deployed one were
projects of their own. The first program that asks for a name in the whole project gets the object left in such a
folder.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from dthreading._system.modules.module_names import is_in_run
from dthreading._system.modules.project_root import is_former_project
from dthreading.wire.messages import Attach, Lifetime
from replicas.machine.core import Machine

__all__ = ["Projects", "is_in_project"]

WARNINGS_MAX: Final = 10
"""The most names that one session is warned of. Finding the other sessions takes a search of all handles."""

RECHECKS_MAX: Final = 1000
"""The most attachments that are checked a second time in one round; the others are checked once."""


def is_in_project(wanted: Attach) -> bool:
    """Whether it asks for a named object of a project."""
    return wanted.lifetime == Lifetime.NAMED and _is_project(wanted.namespace)


def _is_project(namespace: str) -> bool:
    return namespace.startswith("/") and not is_in_run(namespace)


class Projects:
    """Checks the attachments for which `is_in_project` holds. Warnings are pairs of a session and a text."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._warned: dict[int, set[str]] = {}
        """By session, the names that it was warned of."""
        self._recent: dict[tuple[int, str, str], Attach] = {}

    def former_namespace(self, wanted: Attach) -> str | None:
        """The namespace from which the object has to move; None if there is none, or no single one."""
        left = self._left_behind(wanted)
        is_free = (wanted.namespace, wanted.name) not in self._machine.registry.objects
        return left[0] if is_free and len(left) == 1 else None

    def warnings(self, wanted: Attach) -> list[tuple[int, str]]:
        """The warnings that are due when a session attaches to an object that does not move."""
        if len(self._recent) < RECHECKS_MAX:
            self._recent[wanted.session, wanted.namespace, wanted.name] = wanted
        found = list(self._clashes(wanted))
        if (left := self._left_behind(wanted)) and self._is_first_warning(wanted.session, wanted.name):
            text = (
                f"{wanted.kind} {wanted.name!r} of the project {wanted.namespace} is not the one that an earlier"
                f" version has left in {' and '.join(left)}: to reach that, set DTHREADING_NAMESPACE to its folder"
            )
            found.append((wanted.session, text))
        return found

    def recheck(self) -> list[tuple[int, str]]:
        """The warnings for attachments that were made at the same moment, and so did not see each other."""
        sessions = self._machine.sessions
        self._warned = {session: names for session, names in self._warned.items() if session in sessions}
        recent, self._recent = self._recent, {}
        return [
            found
            for wanted in recent.values()
            if self._is_in_use(wanted.namespace, wanted.name)
            for found in self._clashes(wanted)
        ]

    def _others(self, wanted: Attach) -> list[str]:
        """The other projects that have an object of that name."""
        registry = self._machine.registry
        own = registry.namespace_of(wanted.namespace, wanted.name)
        return [
            namespace
            for namespace in registry.usages
            if (known := registry.objects.get((namespace, wanted.name))) is not None
            and known.lifetime == Lifetime.NAMED
            and namespace != own
            and _is_project(namespace)
        ]

    def _left_behind(self, wanted: Attach) -> list[str]:
        """The former projects within the wanted one that have the object."""
        return [
            namespace
            for namespace in self._others(wanted)
            # A Condition at rest holds nothing, and names its lock by the former namespace.
            if self._machine.registry.objects[namespace, wanted.name].kind == wanted.kind != "Condition"
            and is_former_project(namespace, wanted.namespace)
        ]

    def _is_in_use(self, namespace: str, name: str) -> bool:
        known = self._machine.registry.find(namespace, name)
        return known is not None and known.attached > 0

    def _clashes(self, wanted: Attach) -> Iterator[tuple[int, str]]:
        """Warns the session, and those that use the name in another project now."""
        others = [namespace for namespace in self._others(wanted) if self._is_in_use(namespace, wanted.name)]
        if not others or not self._is_first_warning(wanted.session, wanted.name):
            return
        yield wanted.session, _clash(wanted.name, wanted.namespace, others[0])
        for other in others:
            known = self._machine.registry.objects[other, wanted.name]
            for session in self._machine.sessions.values():
                is_user = other in session.namespaces and known in session.handles.values()
                if is_user and self._is_first_warning(session.id, wanted.name):
                    yield session.id, _clash(wanted.name, other, wanted.namespace)

    def _is_first_warning(self, session: int, name: str) -> bool:
        """Notes that the session is warned of the name, unless it was before, or has had enough warnings."""
        names = self._warned.setdefault(session, set())
        if name in names or len(names) >= WARNINGS_MAX:
            return False
        names.add(name)
        return True


def _clash(name: str, own: str, other: str) -> str:
    return (
        f"the name {name!r} is in use in two projects, which do not share it: here in {own}, and in {other}. If they"
        " are one program, give both the same DTHREADING_NAMESPACE; if not, different ones end this warning"
    )
