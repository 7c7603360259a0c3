# SPDX-License-Identifier: Apache-2.0
"""Finds, describes and releases what a test still holds or waits for when it ends.

Such a hold or wait is a *leftover*. The group's list of sessions shows the leftovers of this process and of its
descendants, and the calls that `isolation.Tracker` has observed supply the source lines.

An object is known by its *subject*, "KIND NAME", as in a replica's list of sessions.

A process has one client, and so one session, for each `Group` that it uses. Here `group` is always the key of such a
client, which is `OWN_GROUP` for the usual one. Under the plugin, all these clients connect to the same test group.

Not every hold is a test's fault: a fixture may hold a lock across tests. `ignore` marks the present leftovers as
*known*, and `report` lists only the others. `release` then frees what was reported, so that it blocks no later test.
"""

# ruff: noqa: SLF001 - only tests release other threads' holds, or inspect the client's link without creating one

import contextlib
import os
import socket
import time
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from dthreading._client.holds import records
from dthreading._client.holds.lock_holds import LockHolds
from dthreading._client.holds.thread_grants import ThreadGrants
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.session.calls import CHANGE, OWN_GROUP, RELEASE, Target
from dthreading._client.settings import config
from dthreading._client.transport import runtime
from dthreading._client.transport.client import Client
from dthreading._system.platforms import IS_LINUX
from dthreading._system.processes import find
from dthreading.errors import DThreadingError
from dthreading.testing.groups import ask_each
from dthreading.wire.admin.answers import ShownSession
from dthreading.wire.kinds.queue_rules import QueueOptions

# --- Releasing the holds of other threads

SEMAPHORES: Final = kinds_of(Family.SEMAPHORE)


def release_all(client: Client, target: Target) -> None:
    """Releases all that this process holds of a lock or semaphore, from any thread, with or without a proxy.

    The group must have reported that the client's session holds the object.
    """
    # `target` is no longer attached if its last proxy was collected. So the calls use a copy, which is attached anew.
    copy = Target(target.namespace, target.name, target.kind, target.arguments, target.lifetime, target.group)
    if target.kind in SEMAPHORES:
        _release_permits(client, copy, records.record_of(ThreadGrants, target))
    else:
        _release_holds(client, copy, records.record_of(LockHolds, target))


def _release_permits(client: Client, target: Target, taken: ThreadGrants) -> None:
    """Releases in one call all permits that the client's session has taken, and clears their record."""
    taken._record_handover()  # brings the record up to date, so that `count` includes every grant
    permits = max(1, taken.count(client.session))  # the group has reported one, even if none is on record
    client.call(target, "release", (permits,), CHANGE)
    taken.forget_all()


def _release_holds(client: Client, target: Target, holds: LockHolds) -> None:
    """Releases all levels of each hold at once. Holds of other sessions are only forgotten."""
    for hold in holds.every_hold():
        holds.forget(hold)
        if hold.session != client.session:
            continue
        if target.kind == "RLock":
            client.call(target, "release_save", (hold.holder, hold.fence), RELEASE)
        else:
            client.call(target, "release", (hold.fence,), RELEASE)


# --- Finding leftovers

CLEAN_UP_S: Final = 1.0
"""How long a hold may remain before it counts as a leftover. Some replicas learn of a release a moment later."""

UNDER_FAULTS_S: Final = 30.0
"""Replaces `CLEAN_UP_S` while a nemesis may be striking, since a fault delays a release or leaves a replica behind."""

POLL_S: Final = 0.02
"""The interval between queries to the group during `CLEAN_UP_S`."""

QUERY_TIMEOUT_S: Final = 1.0
"""How long to wait for a replica's answer."""

HELD: Final = kinds_of(Family.LOCK, Family.SEMAPHORE)
"""The kinds of objects whose holds are always leftovers. An object of a user's class is not among them, since a call to
it holds nothing.
"""

QUEUES: Final = kinds_of(Family.QUEUE)
"""The kinds whose items are leftovers only if the queue redelivers: most programs never call task_done()."""

KEPT_SUFFIX: Final = " (kept)"
"""The suffix of the subject of a kept lock: one that a program has released, and its client keeps for the next use."""


class Leftover(NamedTuple):
    """A hold or a wait that outlasts its test."""

    session: int
    subject: str
    is_hold: bool
    group: str | None
    """The key of this process's client that has the session, or None if the session is a descendant's."""


class CallSite(NamedTuple):
    """The target of a call, and the user's source line that made it."""

    target: Target
    line: str


class Leftovers:
    """The leftovers of this process and of its descendants, in the current namespace."""

    def __init__(self) -> None:
        self._call_sites: dict[tuple[str | None, str], CallSite] = {}
        """By group and subject, the latest call that could wait or take something."""
        self._known: set[Leftover] = set()
        """The leftovers that were already reported or ignored. All others are *new*."""
        self._last_report: set[Leftover] = set()
        """The leftovers of the latest `report`, on which `release` acts."""
        self._grant_lines: dict[tuple[str | None, str], str] = {}
        """By group and subject, the line of the latest call that was granted something."""
        self._redelivering: set[str] = set()
        """The queues that redeliver items without a task_done()."""

    @property
    def any_call_noted(self) -> bool:
        """Whether this process has made a call that may wait or take something."""
        return bool(self._call_sites)

    @property
    def any_known(self) -> bool:
        """Whether a leftover was reported or ignored."""
        return bool(self._known)

    @property
    def any_known_hold(self) -> bool:
        """Whether one of the reported or ignored leftovers is a hold."""
        return any(leftover.is_hold for leftover in self._known)

    def note_call(self, subject: str, target: Target, line: str) -> None:
        """Records a call that may wait or take something."""
        self._call_sites[target.group, subject] = CallSite(target, line)
        if target.kind in QUEUES:
            options = QueueOptions(*target.arguments)
            if options.redeliver or options.max_deliveries:
                self._redelivering.add(subject)

    def note_grant(self, subject: str, target: Target, line: str) -> None:
        """Records that the call at that line has taken something."""
        self._grant_lines[target.group, subject] = line

    def clear(self) -> None:
        """Forgets everything about the namespace that the process is leaving."""
        self._call_sites.clear()
        self._grant_lines.clear()
        self._redelivering.clear()
        self._known.clear()

    def report(self, namespace: str, *, has_called: bool, under_faults: bool) -> list[str]:
        """Returns a message for each new leftover, which is known from then on.

        A release that the test has made may not have reached the replica that answers. So the group is asked again
        until it shows no new leftover, or the time is up.

        `has_called` is whether this process has used the namespace, and `under_faults` whether faults may be going on.
        """
        deadline = time.monotonic() + (UNDER_FAULTS_S if under_faults else CLEAN_UP_S)
        while True:
            messages = self._collect_new(namespace, has_called=has_called)
            if not messages or time.monotonic() >= deadline:
                break
            time.sleep(POLL_S)
        self._known.update(messages)
        self._last_report = set(messages)
        return list(messages.values())

    def ignore(self, namespace: str, *, has_called: bool) -> None:
        """Excludes all present holds and waits from later reports."""
        self._known.update(self._collect_new(namespace, has_called=has_called))

    def release(self) -> bool:
        """Releases the locks and permits of the last report, and ends the sessions of descendants in it.

        Returns whether the caller should end this process's session too. That is the only way to get rid of a wait or
        of an unfinished item. But it also ends all other holds of the session. So the result is False if the session
        has a known leftover from before the last report, such as a fixture's lock.
        """
        sessions = _own_sessions()
        own = {leftover for leftover in self._last_report if leftover.session in sessions}
        _end_sessions({leftover.session for leftover in self._last_report - own})
        released = self._release_locks_and_permits(own)
        self._known -= released  # they are reported again if a later test leaves them behind
        must_keep = any(leftover.session in sessions for leftover in self._known - own)
        return bool(own - released) and not must_keep

    def _release_locks_and_permits(self, leftovers: set[Leftover]) -> set[Leftover]:
        """Releases the locks and permits among `leftovers`, and returns them."""
        targets = {key: call.target for key, call in self._call_sites.items() if call.target.kind in HELD}
        holds = {left for left in leftovers if left.is_hold and (left.group, left.subject) in targets}
        for hold in holds:
            target = targets[hold.group, hold.subject]
            with contextlib.suppress(DThreadingError, RuntimeError):  # a thread of the test was faster
                release_all(runtime.client(target.group), target)
        return holds

    def _collect_new(self, namespace: str, *, has_called: bool) -> dict[Leftover, str]:
        """Returns the new leftovers, each with its message. Gives back kept locks first.

        The list of sessions is fetched once for each client of this process, from the replica to which that client is
        connected. Another replica may not have applied the client's last calls yet.
        """
        if not has_called and not _may_have_children():
            return {}
        records.stop_keeping()  # the group would show a kept lock as held
        group_by_session = _own_sessions()
        messages: dict[Leftover, str] = {}
        for group in group_by_session.values() or [OWN_GROUP]:
            for row in _list_sessions(runtime.clients.get(group)):
                if group_by_session.get(row["session"]) == group:
                    messages |= self._own_messages(row, group)
                elif row["namespace"] == namespace and _is_descendant(row["label"]):
                    messages |= self._descendant_messages(row)
        return {leftover: message for leftover, message in messages.items() if leftover not in self._known}

    def _own_messages(self, row: ShownSession, group: str) -> dict[Leftover, str]:
        where = f" in {group}" if group else ""
        messages = {}
        for leftover, description in self._leftovers_of(row, group):
            since = f", since {line}" if (line := self._source_line_of(leftover)) else ""
            messages[leftover] = f"this test still {description}{where}{since}"
        return messages

    def _descendant_messages(self, row: ShownSession) -> dict[Leftover, str]:
        return {
            leftover: f"{row['label']}, which it has started, still {description}"
            for leftover, description in self._leftovers_of(row, group=None)
            if not leftover.subject.endswith(KEPT_SUFFIX)  # only this process has given back its kept locks
        }

    def _leftovers_of(self, row: ShownSession, group: str | None) -> Iterator[tuple[Leftover, str]]:
        """Yields the leftovers of one session, each with its description."""
        for subject in row["holds"]:
            hold = Leftover(row["session"], subject, is_hold=True, group=group)
            kind, _, _ = subject.partition(" ")
            if kind in HELD:
                yield hold, f"holds {subject}"
            elif subject in self._redelivering:
                yield hold, f"has an item of {subject} without task_done()"
        for subject in row["waits"]:
            yield Leftover(row["session"], subject, is_hold=False, group=group), f"waits for {subject}"

    def _source_line_of(self, leftover: Leftover) -> str:
        """Returns the line that has taken the hold, or else that of the latest call; "" if neither is known."""
        key = leftover.group, leftover.subject
        if leftover.is_hold and key in self._grant_lines:
            return self._grant_lines[key]
        return self._call_sites[key].line if key in self._call_sites else ""


def _own_sessions() -> dict[int, str]:
    """Returns the key of each client of this process, by the id of its session."""
    return {client.session: group for group, client in runtime.clients.copy().items()}


def _end_sessions(sessions: set[int]) -> None:
    settings = config.current()
    for session in sessions:
        ask_each(settings, settings.servers, "end", (session, "the end of a test"), QUERY_TIMEOUT_S)


def _list_sessions(client: Client | None) -> Sequence[ShownSession]:
    """Returns the group's sessions. The list is empty if no replica answers."""
    link = None if client is None else client._service.dialer.link
    settings = config.current()
    if link is not None:  # that replica has answered our calls, so it knows them all; others may be behind
        settings = settings._replace(servers=(link.name, *settings.servers))
    answers = ask_each(settings, settings.servers, "sessions", (), QUERY_TIMEOUT_S)
    return next((answer for answer in answers if answer is not None), ())


def _may_have_children() -> bool:
    if not IS_LINUX:  # `waitid` may be missing
        return True
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)  # neither blocks nor reaps a child
    except ChildProcessError:
        return False
    return True


def _is_descendant(label: str) -> bool:
    """Whether a session's label, which ends with HOST:PID, is that of a process that this one has started."""
    _, _, address = label.rpartition(" ")
    host, _, pid = address.rpartition(":")
    if host != socket.gethostname() or not pid.isdecimal():
        return False
    process = find(int(pid))
    while process is not None:
        process = find(process.parent)
        if process is not None and process.pid == os.getpid():
            return True
    return False
