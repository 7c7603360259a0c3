# SPDX-License-Identifier: Apache-2.0
"""Isolates the tests of a process by giving each its own namespace.

A program's locks are often made once, at import, and used by many tests. So every proxy that was used is reset when the
next test comes, and attaches in that test's namespace.

To know which proxies and calls a test uses, `Isolation` patches `Proxy._proxy_resolve` and `Client.call`, so programs
outside tests pay nothing for the tracking. A *leftover* is a hold or a wait that outlasts its test.
"""

# ruff: noqa: SLF001 - the client has no public way to be reset, since only tests need one

from __future__ import annotations

import contextlib
import functools
import os
import sys
import threading
import weakref
from types import FrameType
from typing import Any, Final

from dthreading._client.calls import runtime
from dthreading._client.calls.client import Client
from dthreading._client.primitives.signals import Event
from dthreading._client.proxies import process_records
from dthreading._client.proxies.proxy import Proxy, private_proxies
from dthreading._client.session.calls import Answer, CallPolicy, Target
from dthreading._client.settings import config
from dthreading.errors import DThreadingError
from dthreading.testing.plugin.environment import Environment
from dthreading.testing.plugin.imports import Imports
from dthreading.testing.plugin.leftovers import Leftovers
from dthreading.testing.plugin.wait_timeouts import Waits

__all__ = ["NO_NAMESPACE", "Isolation"]

NO_NAMESPACE: Final = ""
"""The namespace of the process between tests, and that of a proxy before its first use."""

SKIPPED_PACKAGES: Final = frozenset({"dthreading", "contextlib"})
"""The packages whose frames are skipped to find the test's line that made a call."""


class _Abandoned(SystemExit):
    """Ends a thread that its test has left behind. That test has failed for it already, and the next one must not."""


class Isolation:
    """The namespaces of the tests of this process."""

    def __init__(self) -> None:
        self.namespace = NO_NAMESPACE
        self.call_count = 0
        """How often this process has used the group in the current namespace."""
        self.waits = Waits()
        self.environment = Environment()
        self._imports = Imports()
        self._records_calls = True
        """Whether calls are recorded for replay, as they are until the end of collection."""
        self._replayed: set[str] = set()
        """The namespaces in which the imports' calls were replayed."""
        self._used_proxies: dict[int, weakref.ref[Proxy]] = {}
        """The proxies that were bound in the current namespace, by `id()`."""
        self._leftovers = Leftovers()
        self._closed_clients: weakref.WeakSet[Client] = weakref.WeakSet()
        """The clients of earlier tests."""
        self._original_resolve = Proxy._proxy_resolve
        self._original_call = Client.call
        self._original_excepthook = threading.excepthook
        self._patch_resolve()
        self._patch_call()

    @property
    def can_replay_imports(self) -> bool:
        """Whether the effects of the imports can be repeated for each test. Valid right after `end_imports`."""
        return self._imports.can_repeat and not self._leftovers.reported

    def end_imports(self) -> None:
        """Stops recording calls for replay. Called after collection."""
        self._records_calls = False
        self._original_excepthook = threading.excepthook  # pytest has set its own by now
        threading.excepthook = self._thread_failed
        self.environment.save_project_settings()
        if self._leftovers.call_sites:
            self.ignore_present_leftovers()

    def enter(self, namespace: str) -> None:
        """Releases what this process holds, and switches to `namespace`."""
        if namespace == self.namespace:
            return
        self.leave()
        self.namespace = namespace
        self.environment.apply(namespace)
        if namespace == NO_NAMESPACE:
            self._replayed.clear()
        elif namespace not in self._replayed:
            self._replayed.add(namespace)
            self._replay_imports()
        self.call_count = 0  # the replayed calls do not count

    def _replay_imports(self) -> None:
        was_recording = self._records_calls
        self._records_calls = False  # the replayed calls are not recorded again
        self._imports.repeat()
        self._records_calls = was_recording
        if self._leftovers.call_sites:
            self.ignore_present_leftovers()

    def resolve(self, proxy: Proxy, namespace: str) -> None:
        """Binds `proxy` to `namespace` instead of the current namespace, for the rest of this test."""
        settings = config.bind()
        config._bound = settings._replace(namespace=namespace)
        try:
            proxy._proxy_resolve()
        finally:
            config._bound = settings

    def leave(self) -> None:
        """Releases all that this process holds, and unbinds it from the group."""
        self._end_session()
        config.unbind()
        # Private proxies are reset too, since the test may have shared them.
        for reference in [*self._used_proxies.values(), *private_proxies.values()]:
            proxy = reference()
            if proxy is not None:
                _unresolve(proxy)
        self._used_proxies.clear()
        self._leftovers.clear()
        self.call_count = 0

    def end(self) -> None:
        """Removes the patches, and restores the environment."""
        self.leave()
        Proxy._proxy_resolve = self._original_resolve  # type: ignore[method-assign]
        Client.call = self._original_call  # type: ignore[method-assign]
        self.environment.restore()

    def _end_session(self) -> None:
        """Closes the client of this process. The next call creates a new one."""
        former = runtime._clients.pop(runtime._CLIENT, None)
        if former is not None:
            self._closed_clients.add(former)
            former.close()
        process_records.forget_all()

    def _thread_failed(self, failure: threading.ExceptHookArgs) -> None:
        if not issubclass(failure.exc_type, _Abandoned):
            self._original_excepthook(failure)

    # --- leftovers

    def report_leftovers(self) -> list[str]:
        """Returns a line for each thing that this process, or a running descendant, still holds or waits for.

        Each is reported once. Nothing is reported if no replica answers.
        """
        return self._leftovers.report(self.namespace, has_called=self.call_count > 0)

    def release_leftovers(self) -> None:
        """Releases the leftovers, since the next test has the same namespace. What fixtures hold is kept."""
        needs_new_session = self._leftovers.release()
        if needs_new_session:
            self._end_session()  # the only way to end a wait or return an item
            # Any call opens a new session. Without one, the group would reset the namespace.
            Event(name="the next test").is_set()

    def ignore_present_leftovers(self) -> None:
        """Accepts all present holds and waits, so that they are not reported as leftovers."""
        self._leftovers.ignore(self.namespace, has_called=self.call_count > 0)

    # --- tracking

    def _patch_resolve(self) -> None:
        """Wraps the method that binds a proxy, so that `leave` knows which proxies to reset."""
        resolve = self._original_resolve

        @functools.wraps(resolve)
        def tracked_resolve(proxy: Proxy) -> None:
            resolve(proxy)
            self.call_count += 1
            self._used_proxies[id(proxy)] = weakref.ref(proxy)

        Proxy._proxy_resolve = tracked_resolve  # type: ignore[method-assign, assignment]

    def _patch_call(self) -> None:
        """Wraps the method that makes a call.

        The wrapper records the source lines for reports of leftovers, the main thread's wait so that it can be
        interrupted, and the calls of imports so that they can be replayed.
        """
        call = self._original_call

        @functools.wraps(call)
        def tracked_call(
            client: Client,
            target: Target,
            operation: str,
            arguments: tuple[object, ...],
            policy: CallPolicy,
            timeout: float | None = None,
            **options: Any,
        ) -> Answer:
            self.call_count += 1
            subject = f"{target.kind} {target.name}"
            line = ""
            if policy.parks or policy.hands_out:
                line = _caller_line(sys._getframe(1))
                self._leftovers.note_call(subject, target, line)
            is_main = threading.current_thread() is threading.main_thread()
            is_main_wait = is_main and policy.parks
            try:
                if is_main_wait:
                    self.waits.begin(subject, timeout)
                answer = call(client, target, operation, arguments, policy, timeout, **options)
            except DThreadingError:
                has_outlived_its_test = client in self._closed_clients and not is_main
                if has_outlived_its_test:
                    raise _Abandoned from None
                raise
            finally:
                if is_main_wait:
                    self.waits.end()
            if policy.hands_out and answer.value is not False:  # False is a failed acquire
                self._leftovers.note_grant(subject, line)
            if self._records_calls:
                self._imports.note(self._proxy_of(target), operation, arguments, policy)
            return answer

        Client.call = tracked_call  # type: ignore[method-assign, assignment]

    def _proxy_of(self, target: Target) -> Proxy | None:
        for reference in list(self._used_proxies.values()):
            proxy = reference()
            if proxy is not None and proxy._proxy_target is target:
                return proxy
        return None


def _unresolve(proxy: Proxy) -> None:
    """Makes the proxy look up its namespace again at its next use.

    A proxy that may not create its object stays bound, since it would find nothing in a new namespace.
    """
    if not getattr(proxy, "_proxy_resolved", False) or not proxy._proxy_target.create:
        return
    name = proxy._proxy_named
    arguments = proxy._proxy_target.arguments
    proxy._proxy_resolved = False
    proxy._proxy_point_to(Target(NO_NAMESPACE, name.text, proxy._proxy_kind, arguments, int(name.lifetime)))


def _package_of(frame: FrameType) -> str:
    package, _, _ = str(frame.f_globals.get("__name__")).partition(".")
    return package


def _caller_line(frame: FrameType | None) -> str:
    """The line of the user's code that has led to `frame`."""
    while frame is not None and _package_of(frame) in SKIPPED_PACKAGES:
        frame = frame.f_back
    if frame is None:
        return ""
    file = frame.f_code.co_filename
    with contextlib.suppress(ValueError):  # it is on another drive
        file = os.path.relpath(file)
    return f"{file}:{frame.f_lineno} in {frame.f_code.co_name}"
