# SPDX-License-Identifier: Apache-2.0
"""A group within the process, for tests: the replicated state itself, driven directly, without sockets or disk.

    with local.group() as group:                # from here on this process's primitives live there
        lock = dthreading.Lock(name="orders")
        group.clock.advance(15)                 # longer than the lease: whatever this process held is lost
        with group.client("another process"):   # from here on this thread speaks as if it were one
            dthreading.Lock(name="orders").acquire()

What is exercised is all above the wire: the proxies and the objects. Leases end when the clock is moved, or `lose` says
so, and never by themselves.
"""

from __future__ import annotations

import _thread
import contextlib
import gc
import queue
import threading
from typing import TYPE_CHECKING, Any

from dthreading import config
from dthreading.connection import runtime
from dthreading.primitives import process_records
from dthreading.testing.local.class_host import Hosting
from dthreading.testing.local.clients import CLUSTER, LocalClient
from dthreading.testing.local.clocks import Clock
from dthreading.testing.local.current_client import CurrentClient
from dthreading.wire import messages as wire
from dthreading.wire.codec import decode, encode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

__all__ = ["LocalGroup", "group"]


class LocalGroup:
    """The replicated state, applied by a thread of its own in the order in which commands come."""

    def __init__(self) -> None:
        from replicas.machine.core import Machine  # noqa: PLC0415 - a client never imports replicas by itself
        from replicas.objects.machine_limits import MACHINE_VERSION, Limits  # noqa: PLC0415
        from replicas.paxos.values import Ballot, Configuration, Entry, EntryKind, encode_ballot  # noqa: PLC0415

        # The newest of everything: a group of replicas agrees on that when all of them know it.
        newest = Limits(machine_version=MACHINE_VERSION).to_settings()
        self.machine = Machine(Configuration(CLUSTER, 0, (), newest))
        self.faults: list[Any] = []
        """What went wrong inside an object; a test should find this empty."""
        self.clock = Clock(self._time_has_passed)
        self.speaking = CurrentClient()
        self._entry = Entry
        self._kinds = EntryKind
        self._ballot = Ballot(1, 1)
        self._clients: dict[int, LocalClient] = {}
        self._hosting = Hosting(self.machine, self.clock.time, self._apply)
        self._opened: dict[bytes, int] = {}
        # A SimpleQueue, since finalizers put into it in the middle of any call, and only that kind is reentrant.
        self._commands: queue.SimpleQueue[tuple[bytes, int | None, Callable[[], None] | None] | None] = (
            queue.SimpleQueue()
        )
        self.stopping = False
        self._thread = threading.Thread(target=self._run, name="dthreading-local", daemon=True)
        self._thread.start()
        self.submit(encode_ballot(self._ballot), kind=EntryKind.LEADS)
        self.own = self.client("this process")

    def client(self, label: str = "") -> LocalClient:
        """Another process, with a session of its own. A thread speaks as that one in `with group.client("worker 2"):`,
        where locks and queues are to be made anew, as that process would.
        """
        return LocalClient(self, label)

    def lose(self, client: LocalClient) -> None:
        """The group has not heard of `client` for a whole lease: its session ends, and what it held passes on."""
        from replicas.machine import log_commands  # noqa: PLC0415

        epoch = self.machine.sessions[client.session].epoch
        self.submit(log_commands.codec.encode(log_commands.Expire(client.session, epoch, *self._ballot)), wait=True)

    def _time_has_passed(self, seconds: float) -> None:
        for client in list(self._clients.values()):
            client.silent_s += seconds
            if client.silent_s >= client.settings.lease:
                self.lose(client)
        self.catch_up()

    def define(self, namespace: str, version: int, program: bytes, replaces: bool) -> None:
        """The group knows this class from now on."""
        from replicas.machine import log_commands  # noqa: PLC0415

        self.submit(log_commands.codec.encode(log_commands.Define(namespace, version, program, replaces)), wait=True)

    def tell_time(self) -> None:
        """Returns when objects of replicated classes have done what is due by now."""
        self.catch_up()

    def is_here(self) -> bool:
        """Whether the calling thread is the one that applies: the collector has run a finalizer there."""
        return _thread.get_ident() == self._thread.ident

    def submit(self, command: bytes, *, kind: int | None = None, wait: bool = False) -> None:
        """The next entry of the log. With `wait`, returns when it was applied."""
        applied = _thread.allocate_lock()
        applied.acquire()
        self._commands.put((command, kind, applied.release if wait else None))
        if wait:
            applied.acquire()

    def catch_up(self) -> None:
        """Returns when all that was said before is applied."""
        self.submit(b"", kind=self._kinds.NOOP, wait=True)

    def open(self, client: LocalClient, nonce: bytes, label: str) -> int:
        """A new session."""
        self.submit(encode(wire.Open(nonce, 10_000, client.settings.namespace, label)), wait=True)
        session = self._opened.pop(nonce)
        self._clients[session] = client
        return session

    def stop(self) -> None:
        """Ends the thread. What still waits raises GroupUnreachable."""
        self.stopping = True
        self._commands.put(None)
        self._thread.join()
        for client in list(self._clients.values()):
            client.ended()

    def _run(self) -> None:
        while True:
            try:
                work = self._commands.get(timeout=self._hosting.pause_s)
            except queue.Empty:
                work = b"", self._kinds.NOOP, None
            if work is None:
                return
            command, kind, applied = work
            self._hosting.go_on()
            self._apply(command, kind)
            self._hosting.go_on()
            if applied is not None:
                applied()

    def _apply(self, command: bytes, kind: int | None = None) -> None:
        kind = self._kinds.COMMAND if kind is None else kind
        effects = self.machine.apply(self._entry(self.machine.applied + 1, self._ballot, kind, command))
        self.faults += effects.faults
        self._hosting.applied(effects)
        for session, nonce in effects.opened:
            self._opened[nonce] = session
        for session, message in effects.replies:
            if session in self._clients:
                self._clients[session].hear(decode(encode(message)))
        for session in effects.ended:
            if session in self._clients:
                self._clients.pop(session).ended()


@contextlib.contextmanager
def group() -> Iterator[LocalGroup]:
    """A local group that this process's primitives use while the context lasts."""
    clients: dict[str, Any] = runtime._clients  # noqa: SLF001
    own = runtime._CLIENT  # noqa: SLF001
    former = clients.get(own)
    process_records.stop_keeping()
    local = LocalGroup()
    clients[own] = local.speaking
    try:
        yield local
        gc.collect()  # finalizers that use what lives here must do so while it does
    finally:
        clients.pop(own, None)
        process_records.forget_all()
        if former is None:
            config.unbind()
        else:
            clients[own] = former
        local.stop()
