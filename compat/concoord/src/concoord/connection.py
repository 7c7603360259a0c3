# SPDX-License-Identifier: Apache-2.0
"""The connections from a process to each of its groups.

A ConCoord program has a group for each object, but a dthreading process has only one group. The first is therefore
reached directly, and each further one through a relay: a child process that ends with this one, as does its session.
"""

import asyncio
import contextlib
import functools
import io
import itertools
import os
import pickle
import subprocess
import sys
import threading
from concurrent.futures import Future
from typing import Any, Final, cast

import dthreading
from concoord.hosted import Hosted
from dthreading.objects import awaited, named

SERVERS_VARIABLE: Final = "DTHREADING_SERVERS"


class Direct:
    """The connection to this process's own group."""

    def __init__(self) -> None:
        self._hosted = named("concoord", Hosted)

    def call(self, method: str, *arguments: Any) -> Any:
        """Calls a method of `Hosted`."""
        return getattr(self._hosted, method)(*arguments)

    def submit(self, method: str, *arguments: Any) -> Future[Any]:
        """Like `call`, but without waiting. Calls run in the order in which they were submitted."""
        return asyncio.run_coroutine_threadsafe(awaited(getattr(self._hosted, method))(*arguments), self._loop)

    @functools.cached_property
    def _loop(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.new_event_loop()
        threading.Thread(target=loop.run_forever, name="concoord", daemon=True).start()
        return loop


class Relay:
    """The connection to another group, through a child process."""

    def __init__(self, servers: str) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", __name__],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**os.environ, SERVERS_VARIABLE: servers},
            start_new_session=True,  # Ctrl-C is for the program, which may go on
        )
        self._requests = cast("io.BufferedWriter", self._process.stdin)
        self._numbers = itertools.count()
        self._unanswered: dict[int, Future[Any]] = {}
        threading.Thread(target=self._read, name="concoord", daemon=True).start()
        if hasattr(os, "register_at_fork"):  # otherwise a child would keep a dead parent's locks
            os.register_at_fork(after_in_child=self._requests.raw.close)

    def call(self, method: str, *arguments: Any) -> Any:
        return self.submit(method, *arguments).result()

    def submit(self, method: str, *arguments: Any) -> Future[Any]:
        number, future = next(self._numbers), Future[Any]()
        request = pickle.dumps((number, pickle.dumps((method, arguments))))
        future.set_running_or_notify_cancel()
        self._unanswered[number] = future
        self._requests.write(request)
        self._requests.flush()
        return future

    def _read(self) -> None:
        assert self._process.stdout is not None
        # Use a separate file: the interpreter aborts at exit if a daemon thread reads from one that it closes.
        with os.fdopen(os.dup(self._process.stdout.fileno()), "rb") as answers, contextlib.suppress(EOFError):
            while True:
                number, answer = pickle.load(answers)  # noqa: S301 - from our own child
                future = self._unanswered.pop(number)
                try:
                    error, result = pickle.loads(answer)  # noqa: S301
                except Exception as unreadable:  # noqa: BLE001 - its caller gets it
                    error = unreadable
                future.set_result(result) if error is None else future.set_exception(error)
        while self._unanswered:
            self._unanswered.popitem()[1].set_exception(dthreading.OutcomeUnknown("the relay to the group has ended"))


def _relay() -> None:
    """Runs the child process of a `Relay`."""
    group = Direct()

    def answer(number: int, done: Future[Any]) -> None:
        error = done.exception()
        sys.stdout.buffer.write(pickle.dumps((number, pickle.dumps((error, None if error else done.result())))))
        sys.stdout.buffer.flush()

    with contextlib.suppress(EOFError):
        while True:
            number, request = pickle.load(sys.stdin.buffer)  # noqa: S301 - from our own parent
            try:
                method, arguments = pickle.loads(request)  # noqa: S301
                future = group.submit(method, *arguments)
            except Exception as error:  # noqa: BLE001 - its caller gets it
                future = Future()
                future.set_exception(TypeError(f"arguments are plain data: {error}"))
            future.add_done_callback(functools.partial(answer, number))


_groups: dict[str, Direct | Relay] = {}
_connecting = threading.Lock()
if hasattr(os, "register_at_fork"):  # a forked child does not inherit the threads
    os.register_at_fork(after_in_child=_groups.clear)
    os.register_at_fork(
        before=_connecting.acquire, after_in_parent=_connecting.release, after_in_child=_connecting.release
    )


def group(servers: str) -> Direct | Relay:
    """Returns the connection to those replicas."""
    with _connecting:
        if servers not in _groups:
            _groups[servers] = Direct() if _is_ours(servers) else Relay(servers)
        return _groups[servers]


def _is_ours(servers: str) -> bool:
    """Makes these servers the process's own group, unless it already has another."""
    if os.environ.get(SERVERS_VARIABLE, servers) != servers:
        return False
    try:
        dthreading.configure(servers=servers)
    except dthreading.WrongGroup:
        return False
    return True


if __name__ == "__main__":
    _relay()
