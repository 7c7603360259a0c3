# SPDX-License-Identifier: Apache-2.0
"""Tracks which proxies and calls a test uses.

It patches `Proxy.resolve` and `Client.call`, so programs outside tests pay nothing for the tracking.
"""

# ruff: noqa: SLF001 - the client has no hooks for this, since only tests need them

import contextlib
import functools
import os
import sys
import threading
import weakref
from types import FrameType
from typing import Any, Final

from dthreading._client.calls.client import Client
from dthreading._client.proxies.proxy import Proxy
from dthreading._client.session.calls import Answer, CallPolicy, Target
from dthreading.errors import DThreadingError
from dthreading.testing.plugin.imports import Imports
from dthreading.testing.plugin.leftovers import Leftovers
from dthreading.testing.plugin.wait_timeouts import Waits

__all__ = ["Tracker", "silence_abandoned_threads"]

SKIPPED_PACKAGES: Final = frozenset({"dthreading", "contextlib"})
"""The packages whose frames are skipped to find the test's line that made a call."""


class _Abandoned(SystemExit):
    """Ends a thread that its test has left behind. That test has failed for it already, and the next one must not."""


class Tracker:
    """Observes every call of this process, from its creation until `unpatch`.

    Args:
        imports: gets the answered calls while `is_importing`, to replay them.
        leftovers: gets the source line of each call that may wait or take something.
        waits: gets the waits of the main thread, to interrupt them.

    """

    def __init__(self, imports: Imports, leftovers: Leftovers, waits: Waits) -> None:
        self.use_count = 0
        """How many calls were made and proxies bound. `Isolation` resets it for each namespace."""
        self.is_importing = True
        """Whether calls come from the imports of the tests, as they do until the end of collection."""
        self._imports = imports
        self._leftovers = leftovers
        self._waits = waits
        self._used_proxies: dict[int, weakref.ref[Proxy]] = {}
        """The proxies that were bound since `clear`, by `id()`."""
        self._abandoned_clients: weakref.WeakSet[Client] = weakref.WeakSet()
        self._original_resolve = Proxy.resolve
        self._original_call = Client.call
        self._patch_resolve()
        self._patch_call()

    def used_proxies(self) -> list[weakref.ref[Proxy]]:
        """The proxies that were bound since `clear`."""
        return list(self._used_proxies.values())

    def clear(self) -> None:
        """Forgets the uses so far."""
        self._used_proxies.clear()
        self.use_count = 0

    def abandon(self, client: Client) -> None:
        """Notes that the client's test is over. If a call through it fails in a background thread, the thread exits."""
        self._abandoned_clients.add(client)

    def unpatch(self) -> None:
        Proxy.resolve = self._original_resolve  # type: ignore[method-assign]
        Client.call = self._original_call  # type: ignore[method-assign]

    def _patch_resolve(self) -> None:
        """Wraps the method that binds a proxy to a namespace."""
        resolve = self._original_resolve

        @functools.wraps(resolve)
        def tracked_resolve(proxy: Proxy) -> None:
            resolve(proxy)
            self.use_count += 1
            self._used_proxies[id(proxy)] = weakref.ref(proxy)

        Proxy.resolve = tracked_resolve  # type: ignore[method-assign, assignment]

    def _patch_call(self) -> None:
        """Wraps the method that makes a call."""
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
            self.use_count += 1
            subject = f"{target.kind} {target.name}"
            line = ""
            if policy.parks or policy.hands_out:
                line = _caller_line(sys._getframe(1))
                self._leftovers.note_call(subject, target, line)  # before the call, which may never return

            is_main = threading.current_thread() is threading.main_thread()
            is_main_wait = is_main and policy.parks
            try:
                if is_main_wait:
                    self._waits.begin(subject, timeout)
                answer = call(client, target, operation, arguments, policy, timeout, **options)
            except DThreadingError:
                has_outlived_its_test = client in self._abandoned_clients and not is_main
                if has_outlived_its_test:
                    raise _Abandoned from None
                raise
            finally:
                if is_main_wait:
                    self._waits.end()

            if policy.hands_out and answer.value is not False:  # False is a failed acquire
                self._leftovers.note_grant(subject, target, line)
            if self.is_importing:
                self._imports.note(self._find_proxy(target), operation, arguments, policy)
            return answer

        Client.call = tracked_call  # type: ignore[method-assign, assignment]

    def _find_proxy(self, target: Target) -> Proxy | None:
        for reference in self.used_proxies():
            proxy = reference()
            if proxy is not None and proxy.target is target:
                return proxy
        return None


def silence_abandoned_threads() -> None:
    """Wraps the current `threading.excepthook`, so that it does not see the threads that `Tracker.abandon` ends."""
    original = threading.excepthook

    def excepthook(failure: threading.ExceptHookArgs) -> None:
        if not issubclass(failure.exc_type, _Abandoned):
            original(failure)

    threading.excepthook = excepthook


def _package_of(frame: FrameType) -> str:
    package, _, _ = str(frame.f_globals.get("__name__")).partition(".")
    return package


def _caller_line(frame: FrameType | None) -> str:
    """The line of the user's code that has led to `frame`; "" if there is none."""
    while frame is not None and _package_of(frame) in SKIPPED_PACKAGES:
        frame = frame.f_back
    if frame is None:
        return ""
    file = frame.f_code.co_filename
    with contextlib.suppress(ValueError, FileNotFoundError):  # another drive, or the working directory is gone
        file = os.path.relpath(file)
    return f"{file}:{frame.f_lineno} in {frame.f_code.co_name}"
