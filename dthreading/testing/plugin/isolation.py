# SPDX-License-Identifier: Apache-2.0
"""Isolates the tests of a process: gives each its own namespace, and reports what it still holds when it ends.

A program's locks are often made once, at import, and used by many tests. So every proxy that was used is reset when the
next test comes, and attaches in that test's namespace.
"""

# ruff: noqa: SLF001 - this is about the insides of proxies and of the process's client

from __future__ import annotations

import contextlib
import functools
import os
import socket
import sys
import threading
import time
import weakref
from collections.abc import Iterator
from types import FrameType
from typing import Any, Final, NamedTuple

from dthreading._client.calls import runtime
from dthreading._client.calls.client import Client
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.primitives.read_write_lock import Levels
from dthreading._client.primitives.signals import Event
from dthreading._client.proxies import process_records
from dthreading._client.proxies.holding.holds import Holds
from dthreading._client.proxies.holding.permits_and_tasks import Taken
from dthreading._client.proxies.proxy import Proxy, private
from dthreading._client.session.calls import CHANGE, RELEASE, Target
from dthreading._client.settings import config
from dthreading._system.processes import find
from dthreading.errors import DThreadingError
from dthreading.testing.groups import ask_each
from dthreading.testing.plugin.imports import Imports
from dthreading.testing.plugin.wait_timeouts import Waits

__all__ = ["Isolation"]

CLEAN_UP_S: Final = 1.0
"""What is still held after this long counts as a leftover: some replicas learn of a release a moment later."""

OURS: Final = frozenset({"dthreading", "contextlib"})
"""The packages whose frames are skipped to find the test's line that made a call."""

KEPT: Final = frozenset({"lease", "patience", "on_lost"})
"""The arguments of `configure` that mean the same in any group."""

CERTIFICATES: Final = ("DTHREADING_TLS_CERT", "DTHREADING_TLS_KEY", "DTHREADING_TLS_CA")
"""These are for the project's real group, and would be used in place of the test group's secret."""

HELD: Final = kinds_of(Family.LOCK, Family.SEMAPHORE)
"""The kinds that must be released. A call to an object of a user's class holds nothing."""

QUEUES: Final = kinds_of(Family.QUEUE)
"""Most programs never call task_done(), which is harmless unless the queue redelivers."""


class Leftover(NamedTuple):
    """A hold or a wait that outlasts its test."""

    session: int
    what: str
    """Either "holds" or "waits"."""
    thing: str
    """KIND NAME."""


class _Abandoned(SystemExit):
    """Ends a thread that its test has left behind. That test has failed for it already, and the next one must not."""


class Isolation:
    """The namespaces of the tests of this process."""

    def __init__(self) -> None:
        self.namespace = ""
        self.calls = 0
        """How often this process has used the group in the current namespace."""
        self.waits = Waits()
        self._environment: dict[str, str] = {}
        self._original_variables = _variables()
        self._project_settings: tuple[dict[str, str], dict[str, Any]] = {}, {}
        """The project's own settings: in the environment, and by `configure`."""
        self._imports = Imports()
        self._importing = True
        self._replayed: set[str] = set()
        """The namespaces in which the imports' calls were replayed."""
        self._used: dict[int, weakref.ref[Proxy]] = {}
        self._granted: dict[str, str] = {}
        """By object, the line of the latest call that was granted something."""
        self._lines: dict[str, tuple[str, Target]] = {}
        """By KIND NAME: the source line of the last call that could wait or take something, and its target."""
        self._redelivering: set[str] = set()
        """The queues that redeliver items without a task_done()."""
        self._reported: set[Leftover] = set()
        """The leftovers that were already reported or excused."""
        self._last_leftovers: set[Leftover] = set()
        """The leftovers of the last test."""
        self._closed_clients: weakref.WeakSet[Client] = weakref.WeakSet()
        self._originals = Proxy._proxy_resolve, Client.call
        self._excepthook: Any = None
        self._patch()

    def set_group_variables(self, environment: dict[str, str]) -> None:
        """Sets the variables that locate the group. The programs that tests start inherit them."""
        self._environment = environment
        self.keep_settings()

    def keep_settings(self) -> None:
        """Saves the project's current settings for all its tests, except those that select a group."""
        self._project_settings = _variables(), {name: value for name, value in config._given.items() if name in KEPT}

    def end_imports(self) -> bool:
        """Called after collection. Returns whether the effects of the imports can be repeated for each test."""
        self._importing = False
        self._excepthook, threading.excepthook = threading.excepthook, self._thread_failed  # pytest has set its own
        self.keep_settings()
        if self._lines:
            self.ignore_present_leftovers()
        return self._imports.can_repeat and not self._reported

    def enter(self, namespace: str) -> None:
        """Switches to that namespace, after giving back what this process holds elsewhere."""
        if namespace == self.namespace:
            return
        self.leave()
        self.namespace = namespace
        variables, given = self._project_settings
        for name, value in {config.NAMING_VARIABLE: "auto", **variables}.items():
            os.environ.setdefault(name, value)
        for name in CERTIFICATES:
            os.environ.pop(name, None)
        os.environ.update(self._environment, DTHREADING_NAMESPACE=namespace)
        if given:
            config.configure(**given)
        if not namespace:
            self._replayed.clear()
        elif namespace not in self._replayed:
            self._replayed.add(namespace)
            importing, self._importing = self._importing, False
            self._imports.repeat()
            self._importing = importing
            if self._lines:
                self.ignore_present_leftovers()
        self.calls = 0

    def resolve(self, proxy: Proxy, namespace: str) -> None:
        """Binds that proxy to another namespace, for the rest of this test."""
        here = config.bind()
        config._bound = here._replace(namespace=namespace)
        try:
            proxy._proxy_resolve()
        finally:
            config._bound = here

    def leave(self) -> None:
        """Releases all that this process holds, and unbinds it from the group."""
        self._end_session()
        config.unbind()
        for reference in [*self._used.values(), *private.values()]:  # also private ones that have been shared
            proxy = reference()
            if proxy is not None and getattr(proxy, "_proxy_resolved", False) and proxy._proxy_target.create:
                named = proxy._proxy_named
                arguments = proxy._proxy_target.arguments
                proxy._proxy_resolved = False
                proxy._proxy_point_to(Target("", named.text, proxy._proxy_kind, arguments, int(named.lifetime)))
        self._used.clear()
        self._lines.clear()
        self._granted.clear()
        self._redelivering.clear()
        self._reported.clear()
        self.calls = 0

    def end(self) -> None:
        """Removes the patches, and restores the environment."""
        self.leave()
        Proxy._proxy_resolve, Client.call = self._originals  # type: ignore[method-assign]
        for name in _variables():
            del os.environ[name]
        os.environ.update(self._original_variables)

    def _end_session(self) -> None:
        former = runtime._clients.pop(runtime._CLIENT, None)
        if former is not None:
            self._closed_clients.add(former)
            former.close()
        process_records.forget_all()

    def _thread_failed(self, failure: Any) -> None:
        if not issubclass(failure.exc_type, _Abandoned):
            self._excepthook(failure)

    # --- leftovers

    def leftovers(self) -> list[str]:
        """A line for each thing that this process, or a running descendant, still holds or waits for.

        Each is reported once. Nothing is reported if no replica answers.
        """
        deadline = time.monotonic() + CLEAN_UP_S
        while (left := self._find_leftovers()) and time.monotonic() < deadline:
            time.sleep(0.02)
        self._reported.update(left)
        self._last_leftovers = set(left)
        return list(left.values())

    def give_back(self) -> None:
        """Releases the leftovers, since the next test has the same namespace. What fixtures hold is kept."""
        client = runtime.client()
        own = {left for left in self._last_leftovers if left.session == client.session}
        settings = config.current()
        for session in {left.session for left in self._last_leftovers - own}:
            ask_each(settings, settings.servers, "end", (session, "the end of a test"), CLEAN_UP_S)
        known = {thing: target for thing, (_, target) in self._lines.items() if target.kind in HELD}
        held = {left for left in own if left.what == "holds" and left.thing in known}
        for left in held:
            with contextlib.suppress(DThreadingError, RuntimeError):  # a thread of the test was faster
                _release(client, known[left.thing])
        self._reported -= held
        if own - held and all(left in own for left in self._reported if left.session == client.session):
            self._end_session()  # the only way to end a wait or return an item
            Event(name="the next test").is_set()  # a namespace without a session would be reset

    def ignore_present_leftovers(self) -> None:
        """Accepts all present holds and waits, so that they are not reported as leftovers."""
        self._reported.update(self._find_leftovers())

    def _find_leftovers(self) -> dict[Leftover, str]:
        if not self.calls and not _has_children():
            return {}
        process_records.stop_keeping()  # to the group a kept lock is held
        client = runtime._clients.get(runtime._CLIENT)
        session = link = None
        if client is not None:
            session, link = client._service.session, client._service.dialer.link
        settings = config.current()
        if link is not None:  # that replica has answered our calls, so it knows them all; others may be behind
            settings = settings._replace(servers=(link.name, *settings.servers))
        answers = ask_each(settings, settings.servers, "sessions", (), CLEAN_UP_S)
        rows = next((answer for answer in answers if answer is not None), ())
        left: dict[Leftover, str] = {}
        for row in rows:
            is_own = session is not None and row["session"] == session.id
            if is_own or (row["namespace"] == self.namespace and _is_descendant(row["label"])):
                left.update(self._leftovers_of(row, is_own=is_own))
        return left

    def _leftovers_of(self, row: dict[str, Any], *, is_own: bool) -> Iterator[tuple[Leftover, str]]:
        """The leftovers in one session's row that are not reported yet, each with its message."""
        who = "this test" if is_own else f"{row['label']}, which it has started,"
        for what in ("holds", "waits"):
            for thing in row[what]:
                leftover = Leftover(row["session"], what, thing)
                if leftover in self._reported or (not is_own and thing.endswith(" (kept)")):
                    continue
                if what == "waits":
                    does = f"waits for {thing}"
                elif thing.partition(" ")[0] in HELD:
                    does = f"holds {thing}"
                elif thing in self._redelivering:
                    does = f"has an item of {thing} without task_done()"
                else:
                    continue
                line, _ = self._lines[thing] if is_own and thing in self._lines else ("", None)
                if is_own and what == "holds":
                    line = self._granted.get(thing, line)
                yield leftover, f"{who} still {does}" + (f", since {line}" if line else "")

    # --- tracking

    def _patch(self) -> None:
        resolve, call = self._originals

        @functools.wraps(resolve)
        def resolving(proxy: Proxy) -> None:
            resolve(proxy)
            self.calls += 1
            self._used[id(proxy)] = weakref.ref(proxy)

        @functools.wraps(call)
        def called(
            client: Client, target: Target, operation: str, arguments: Any, policy: Any, *more: Any, **by: Any
        ) -> Any:
            self.calls += 1
            thing = f"{target.kind} {target.name}"
            line = _line(sys._getframe(1)) if policy.parks or policy.hands_out else ""
            if policy.parks or policy.hands_out:
                self._lines[thing] = line, target
                if target.kind in QUEUES and any(target.arguments[1:3]):
                    self._redelivering.add(thing)
            is_main = threading.current_thread() is threading.main_thread()
            try:
                if is_main and policy.parks:
                    self.waits.begin(thing, more[0] if more else by.get("timeout"))
                answer = call(client, target, operation, arguments, policy, *more, **by)
            except DThreadingError:
                if client in self._closed_clients and not is_main:
                    raise _Abandoned from None
                raise
            finally:
                if is_main and policy.parks:
                    self.waits.present = None
            if policy.hands_out and answer.value is not False:
                self._granted[thing] = line
            if self._importing:
                proxy = next((one for ref in list(self._used.values()) if _is_of(one := ref(), target)), None)
                self._imports.note(proxy, operation, arguments, policy)
            return answer

        Proxy._proxy_resolve, Client.call = resolving, called  # type: ignore[method-assign, assignment]


def _variables() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name.startswith("DTHREADING_")}


def _is_of(proxy: Proxy | None, target: Target) -> bool:
    return proxy is not None and proxy._proxy_target is target


def _release(client: Client, target: Target) -> None:
    """Releases all that this process holds of a lock or semaphore, from any thread, with or without a proxy."""
    again = Target(target.namespace, target.name, target.kind, target.arguments, target.lifetime)
    if target.kind.endswith("Semaphore"):
        taken = process_records.record_of(Taken, target)
        taken._count_handed()
        client.call(again, "release", (max(1, taken._counts.get(client.session, 0)),), CHANGE)
        taken.forget_all()
        return
    if target.kind == "ReadWriteLock":
        record = process_records.record_of(Levels, target)
        held = {level for levels in list(record.by_thread.values()) for level in levels}
        record.forget_all()
        for level in held:
            if level.session == client.session:
                client.call(again, "release", (level.fence,), RELEASE)
        return
    holds = process_records.record_of(Holds, target)
    for thread, hold in list(holds._by_thread.items()):
        holds.forget(hold)
        if hold.session == client.session and target.kind == "RLock":
            client.call(again, "release_save", (thread, hold.fence), RELEASE)
        elif hold.session == client.session:
            client.call(again, "release", (hold.fence,), RELEASE)


def _line(frame: FrameType | None) -> str:
    """The line of the user's code that has led to `frame`."""
    while frame is not None and str(frame.f_globals.get("__name__")).partition(".")[0] in OURS:
        frame = frame.f_back
    if frame is None:
        return ""
    return f"{os.path.relpath(frame.f_code.co_filename)}:{frame.f_lineno} in {frame.f_code.co_name}"


def _has_children() -> bool:
    if not hasattr(os, "waitid"):  # macOS, with older Pythons: then the group is asked
        return True
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _is_descendant(label: str) -> bool:
    """Whether a session's label, which ends with HOST:PID, is that of a process that this one has started."""
    host, _, pid = label.rpartition(" ")[2].rpartition(":")
    process = find(int(pid)) if host == socket.gethostname() and pid.isdecimal() else None
    process = process and find(process.parent)
    while process is not None and process.pid != os.getpid():
        process = find(process.parent)
    return process is not None
