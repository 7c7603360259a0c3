# SPDX-License-Identifier: Apache-2.0
"""Moves the objects that versions 0.1.0 and 0.2.0 have stored to the namespaces in which today's programs look."""

from collections.abc import Callable

from dthreading.wire.admin.query_table import check_arguments
from dthreading.wire.messages import Attach, Query, QueryAnswer
from replicas.daemon.embedded.projects import is_in_project
from replicas.machine.log_commands import Inherit, Move
from replicas.migration import legacy_projects
from replicas.migration.legacy_names import LegacyNames
from replicas.replica.core import Replica

__all__ = ["LegacyMoves"]


class LegacyMoves:
    """Moves an old object when a program first attaches to it.

    Args:
        wake: schedules an iteration of the replica. It is called before a command is given to the core.

    """

    def __init__(self, wake: Callable[[], object]) -> None:
        self._wake = wake
        self._names: LegacyNames | None = None

    def move(self, core: Replica, attach: Attach) -> bool:
        """Proposes to move the requested object from its former namespace. Returns whether it has one."""
        former = self._names_in(core).former_namespace(attach)
        if former is None and is_in_project(attach):
            former = legacy_projects.former_namespace(core.machine, attach)
        if former is None:
            return False
        self._wake()
        core.submit_own(Move(former, attach.name, attach.namespace))
        return True

    def answer_home(self, core: Replica, query: Query) -> QueryAnswer:
        """Answers the query "home", which asks for the present namespace of an object that version 0.1.0 pickled."""
        check_arguments(query.name, query.arguments)
        return QueryAnswer(query.number, self._names_in(core).namespace_of_pickled(*query.arguments))

    def _names_in(self, core: Replica) -> LegacyNames:
        """The names of version 0.1.0. They are collected at first use, when the log has been replayed.

        The first call also proposes an `Inherit`, unless the log has one. That records which objects are old, so that
        a later start takes no newer object for one of them.
        """
        if self._names is None:
            self._names = LegacyNames(core.machine.registry)
            if core.machine.registry.inherited is None:
                self._wake()
                core.submit_own(Inherit(core.machine.registry.made))
        return self._names
