# SPDX-License-Identifier: Apache-2.0
"""Operators' commands that delete an object, force a release or end a session. They are answered once applied.

A release is forced by the same call that the holder would make, sent in its name, with the fence of that hold. So
replicas of all versions agree on it, the next waiter gets the lock with a new fence, and the former holder's next call
on it is refused. A `Forced` entry follows and records who asked. A kept lock is not released, as its keeper would go on
handing it to its threads.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from dthreading.errors import ProtocolError
from dthreading.wire.kinds.deliveries import FAILED_SUFFIX
from dthreading.wire.limits import LABEL_BYTES_MAX
from dthreading.wire.messages import Call, Close, Query, QueryAnswer
from dthreading.wire.notes import Note
from replicas.machine.core import Effects, Machine
from replicas.machine.log_commands import Delete, Forced, Logged
from replicas.objects.base import Release, Replicated
from replicas.objects.kinds.queue import Queue

__all__ = ["QUERIES", "OperatorCommands", "log_line"]

QUERIES: Final = frozenset({"delete", "release", "end"})

CALL_SLOT: Final = 2**32
"""The call slot on which replicas call in a session's name: no client has that many."""


class OperatorCommands:
    """The operators who wait for a result. Identical requests wait for the same command."""

    def __init__(self) -> None:
        self._waiting: dict[Any, list[tuple[int, int]]] = {}

    def ask(self, connection: int, query: Query, machine: Machine) -> list[Logged]:
        """The commands that do it, to be put into the log in this order.

        Raises:
            ProtocolError: the arguments are wrong.

        """
        commands: list[Logged]
        match query.name, query.arguments:
            case "delete", (str(namespace), str(name)):
                return self._delete(namespace, name, connection, query, machine)
            case "delete", (str(namespace), str(name), str(by)) if _fits(1, namespace, name, by):
                return [*self._delete(namespace, name, connection, query, machine), Forced(0, namespace, name, 0, by)]
            case "release", (str(namespace), str(name), int(fence), str(by)) if _fits(fence, namespace, name, by):
                known = machine.registry.find(namespace, name)
                releases = [] if known is None else known.releases(fence)
                calls = () if known is None or known.kept else _calls(known, releases, machine)
                records = [Forced(one.session, namespace, name, one.fence, by) for one in releases]
                commands = [*calls, *(records or [Forced(0, namespace, name, fence, by)])]
            case "end", (int(session), str(by)) if _fits(session, by):
                is_noted = session in machine.sessions and machine.sessions[session].process
                goes_on = [Note("", is_outlived=True).about(session, "")] if is_noted else []  # it has not exited
                commands = [*goes_on, Close(session), Forced(session, "", "", 0, by)]
            case _:
                raise ProtocolError(f"{query.name} does not take these arguments")
        self._wait(commands[-1], connection, query)
        return commands

    def _delete(self, namespace: str, name: str, connection: int, query: Query, machine: Machine) -> list[Logged]:
        """A queue's failed items go with it, also if it was dropped, being empty and unused."""
        names, found = [name], machine.registry.find(namespace, name)
        failed = machine.registry.find(namespace, name + FAILED_SUFFIX)
        if isinstance(failed, Queue) and (failed.origin if found is None else "failed" in found.summary()):
            names.append(failed.name)
        self._wait((namespace, names[-1] if found is None else name), connection, query)
        return [Delete(namespace, one) for one in names]

    def _wait(self, key: Any, connection: int, query: Query) -> None:
        self._waiting.setdefault(key, []).append((connection, query.number))

    def applied(self, effects: Effects, machine: Machine) -> list[tuple[int, QueryAnswer]]:
        """A command was applied: the answers that are due, each with its connection."""
        done: list[tuple[Any, bool]] = [((namespace, name), existed) for namespace, name, existed in effects.deleted]
        if effects.forced is not None:
            done.append((effects.forced, _is_done(effects.forced, machine)))
        return [
            (connection, QueryAnswer(number, is_so))
            for key, is_so in done
            for connection, number in self._waiting.pop(key, [])
        ]

    def gone(self, connection: int) -> None:
        """The connection has ended."""
        for key, waiting in list(self._waiting.items()):
            self._waiting[key] = left = [one for one in waiting if one[0] != connection]
            if not left:
                del self._waiting[key]


def _fits(number: int, *texts: str) -> bool:
    """Whether the arguments are of a sane size: they go into the log, which every replica keeps."""
    return 0 < number < 2**63 and all(len(text) <= LABEL_BYTES_MAX for text in texts)


def _is_done(forced: Forced, machine: Machine) -> bool:
    """Whether the command has had its effect, in the state after the entry."""
    if not forced.fence:
        return forced.session not in machine.sessions
    known = machine.registry.find(forced.namespace, forced.name)
    return known is None or not known.releases(forced.fence)


def log_line(forced: Forced, machine: Machine) -> str:
    """What each replica logs about it."""
    if forced.fence:
        what = f"the lock {forced.name!r} of {forced.namespace!r} was taken from session {forced.session}"
        what += f" (fence {forced.fence})"
    elif forced.session:
        what = f"session {forced.session} was ended"
    else:
        what = f"the object {forced.name!r} of {forced.namespace!r} was deleted"
    by = forced.by if forced.by.isprintable() else ascii(forced.by)
    return f"{what} by force{'' if _is_done(forced, machine) else ', in vain'}: {by}"


def _calls(known: Replicated, releases: list[Release], machine: Machine) -> Iterator[Call]:
    """The release calls in the holders' names, for those that still have a handle of the object."""
    numbers: dict[int, int] = {}
    for holder, fence, operation, arguments in releases:
        session = machine.sessions[holder]
        call_slot = session.call_slots.get(CALL_SLOT)
        number = numbers[holder] = max(fence, numbers.get(holder, 0 if call_slot is None else call_slot.number) + 1)
        handle = next((handle for handle, meaning in session.handles.items() if meaning is known), None)
        if handle is not None:
            yield Call(holder, CALL_SLOT, number, handle, operation, arguments, False)
