# SPDX-License-Identifier: Apache-2.0
"""The proxy for server-side batching: each call is sent immediately, and the group logs concurrent calls together."""

import atexit
import copy
import threading
from concurrent.futures import Future, wait
from typing import Any, Final

from concoord import clientproxy, connection
from concoord.rendezvous import Call

UNANSWERED_MAX: Final = 1000
"""The limit per proxy. The next call waits for an answer, so a fast loop cannot use up the session's call slots."""

_unanswered: set[Future[Any]] = set()
atexit.register(lambda: wait(_unanswered.copy()))


class ClientProxy(clientproxy.ClientProxy):
    """A proxy whose calls run in order, and complete before the program exits."""

    def __init__(self, bootstrap: str, timeout: float = 60, debug: bool = False, token: str | None = None) -> None:
        super().__init__(bootstrap, timeout, debug, token)
        self._room = threading.Semaphore(UNANSWERED_MAX)

    def invoke_command_async(self, name: str, /, *arguments: Any, **named: Any) -> Future[Any]:
        """Starts a call of the object's method with that name."""
        # The caller may modify the arguments after this returns.
        call = copy.deepcopy(clientproxy.call_of(name, arguments, named))
        self._room.acquire()
        future = self._submit(call)
        _unanswered.add(future)
        future.add_done_callback(self._answered)
        return future

    def wait_until_command_done(self, future: Future[Any]) -> Any:
        return future.result()

    def _submit(self, call: Call) -> Future[Any]:
        return connection.group(self._servers).submit("call", self._token, call)

    def _answered(self, future: Future[Any]) -> None:
        _unanswered.discard(future)
        self._room.release()
