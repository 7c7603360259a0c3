# SPDX-License-Identifier: Apache-2.0
"""Runs all code that only reads the state: operators' reports, and what a leader asks before it proposes a command."""

from collections.abc import Iterator

from dthreading.wire import messages
from replicas.machine import call_checks, lifetimes
from replicas.machine.core import Machine
from replicas.machine.reports import warnings
from replicas.machine.reports.metrics import Census
from replicas.machine.reports.trace_recorder import TraceRecorder
from replicas.machine.reports.wait_graph import Graph
from replicas.objects.clock import HostClocks


def look_ahead(machine: Machine, command: object) -> None:
    """Asks what a leader asks about a command."""
    lifetimes.needs_time(machine, command)
    if getattr(command, "session", None) not in machine.sessions:
        return
    if type(command) is messages.Attach:
        warnings.lifetime_warning(machine, command, lambda: HostClocks(1, 0, 2, 0))
        warnings.overridden_limit_warning(machine, command)
    elif type(command) is messages.Call:
        machine.would_park(command)
        machine.predict_answer(command)
        reply = call_checks.read(machine, command) if call_checks.is_read(machine, command) else None
        if isinstance(reply, messages.Reply) and reply.status == messages.Status.ERROR:
            _, message, _ = reply.value
            assert "on this replica" not in message, message


def answers(machine: Machine) -> Iterator[tuple[str, object]]:
    """Yields the name and the answer of operators' queries about everything in the state."""
    queries: list[tuple[str, tuple[object, ...]]] = [
        ("locks", ()),
        ("locks", ("", 2)),
        ("sessions", ()),
        ("status", ()),
    ]
    for session in machine.sessions:
        queries += [("sessions", (session,)), ("holds", (session,))]
    queries += [("contents", (namespace, name, 5)) for namespace, name in machine.registry.objects]
    return ((name, machine.describe(name, arguments)) for name, arguments in queries)


def observe(machine: Machine) -> None:
    """Searches for deadlocks, traces each object, and takes a census."""
    graph = Graph(machine)
    for session in machine.sessions.values():
        waiters = session.waits.values()
        waits = tuple(messages.Wait(each.thread, each.call_slot, each.number, False, False, ()) for each in waiters)
        takers = tuple((number, 1, 1) for number in session.holdings)
        list(graph.add(messages.Waits(session.id, waits, takers), (1,) * len(waits)))
    list(graph.deadlocks())
    for namespace, name in machine.registry.objects:
        recording = TraceRecorder(namespace, name)
        recording.on_applied(machine, 0)
        recording.take()
    list(Census(machine, None, 0.0).work())
