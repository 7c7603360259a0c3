# SPDX-License-Identifier: Apache-2.0
"""Follows the objects that a snapshot has lost through the log after it, to tell the operator what else is affected."""

from __future__ import annotations

from collections.abc import Iterable

from dthreading.wire.messages import Call
from replicas.machine.faults import Fault, ObjectIdentity
from replicas.machine.sessions import handles_of, objects_of
from replicas.machine.state import MachineState
from replicas.objects.registry import GONE

__all__ = ["LostObjects"]


class LostObjects:
    """The objects among `faults`, which `state` was loaded without."""

    def __init__(self, state: MachineState, faults: Iterable[Fault]) -> None:
        self._state = state
        self._names = dict.fromkeys(fault.subject for fault in faults if isinstance(fault.subject, ObjectIdentity))
        self.companions: dict[ObjectIdentity, None] = {}
        """An ordered set of the objects that one call has used together with a lost one, as a transaction does.

        Nobody can say what such a call did, since that depended on the lost object.
        """

    def note_call(self, call: Call) -> None:
        """To be called before a call is applied."""
        session = self._state.sessions.get(call.session)
        if not self._names or session is None:
            return
        names = [ObjectIdentity.of(obj) for obj in objects_of(session, call)]
        others = [name for name in names if name not in self._names]
        has_lost_handle = any(session.handles.get(handle) is GONE for handle in handles_of(call))
        if has_lost_handle or others != names:
            self.companions.update(dict.fromkeys(others))

    def successors_in(self, state: MachineState) -> list[ObjectIdentity]:
        """The names of lost objects that later attachments have made again, and that `state` still has."""
        return [name for name in self._names if (name.namespace, name.name) in state.registry.objects]
