# SPDX-License-Identifier: Apache-2.0
"""Starts the daemon from its options, and shuts it down on a signal, each in the right order.

Up: the directory is locked and read, the port bound, the secret read, the group formed or found, and one line says so.
Down: nothing new is accepted, leadership is handed over, what was accepted reaches the disk, and the lock goes last.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import time
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from dthreading.errors import ProtocolError
from dthreading.wire.processes import contained, pid_space
from replicas.daemon.disk.data_directory import ending_with_storage, open_storage
from replicas.daemon.disk.snapshot_thread import restored
from replicas.daemon.dns_process import DnsProcess
from replicas.daemon.entering.start_mode import beginning, placed
from replicas.daemon.exits import CannotGoOn, ExitCode
from replicas.daemon.log_output import log, notify_supervisor, open_journal, say
from replicas.daemon.loop import Loop
from replicas.daemon.metrics.endpoints import Monitoring
from replicas.daemon.neighbours.embedded_daemon import NEVER_MS, EmbeddedDaemon
from replicas.daemon.server import Daemon, now_ms
from replicas.daemon.settings.address import Address
from replicas.daemon.sockets import listener
from replicas.daemon.sockets.credentials import Credentials, credentials
from replicas.machine.core import Machine
from replicas.replica.admission import Admission
from replicas.replica.core import Replica
from replicas.replica.formation import Formation
from replicas.replica.shares import Shares
from replicas.storage import MemoryStorage, Storage

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Iterator

    from replicas.daemon.settings.options import Options

__all__ = ["run"]

LAST_WORDS_S: Final = 0.05
"""How long closed connections may take to flush, before the loop ends."""

ALIVE_S: Final = 10.0
"""How often a waiting newcomer extends systemd's start timeout."""

DESERTED_LOOK_S: Final = 0.25
"""How often an embedded group looks whether anybody still needs it; fewer than five wake-ups a second."""


def run(options: Options) -> ExitCode:
    """Serve until asked to stop.

    Raises:
        CannotGoOn: with the sentence and the code.
        BadOptions: likewise, when it is the operator's choice that cannot be followed.

    """
    open_journal(replica=options.replica, level=options.log_level, as_json=options.log_json)
    with ending_with_storage(), open_storage(options) as storage, contextlib.ExitStack() as stack:
        options = placed(options, storage)
        socket_ = stack.enter_context(_listening(options))
        if options.flaw:
            members = ", ".join(map(str, options.cluster))
            going_on = f"{options.data_dir} says that it is replica {options.replica} of {members}, and it goes on so"
            log.warning("%s; the options say otherwise: %s", going_on, options.flaw)
        if len(options.cluster) == 1:
            address = listener.known_address(options, socket_)
            options = replace(options, address=address, cluster=(address,))
        guards = credentials(options)
        begins: Formation | Admission | None
        make: Callable[..., Daemon]
        if options.database:
            from replicas.daemon.database.database_daemon import enter  # noqa: PLC0415 - an extra

            begins, make = enter(options, storage, guards)
        else:
            begins, make = beginning(options, storage, now_ms()), EmbeddedDaemon if options.embedded else Daemon
        most = listener.raise_descriptor_limit(options.connections_max)
        service = _Service(options, storage, guards, most, begins)
        with asyncio.Runner(loop_factory=Loop) as runner:
            runner.run(service.serve(socket_, make))
    if service.end is not None:
        raise service.end
    log.info("stopped")
    return ExitCode.STOPPED


@contextlib.contextmanager
def _listening(options: Options) -> Iterator[socket.socket]:
    """The listening socket. At the end its path is removed, if we made it and it is still ours, before the socket is
    closed: otherwise another replica could replace it as stale, and we would remove the new one. This also comes before
    the directory is unlocked, since the next owner binds its own socket.
    """
    with listener.listen(options) as socket_:
        place = listener.place(options.listen.path)
        try:
            yield socket_
        finally:
            if options.listen.path and options.listen_fd is None and listener.place(options.listen.path) == place:
                with contextlib.suppress(OSError):
                    os.unlink(options.listen.path)  # noqa: PTH108 - a socket


def _restored(storage: Storage | MemoryStorage) -> Machine | None:
    """The state that the durable snapshot holds, if there is one."""
    if storage.snapshot is None:
        return None
    try:
        return restored(storage)
    except ProtocolError as error:
        raise CannotGoOn(ExitCode.REFUSED, f"the snapshot in the data directory cannot be loaded: {error}") from None


class _Service:
    """The daemon in its loop, and the signals that end it."""

    def __init__(
        self,
        options: Options,
        storage: Storage | MemoryStorage,
        guards: Credentials,
        connections_max: int,
        begins: Formation | Admission | None,
    ) -> None:
        self.end: CannotGoOn | None = None
        """Why it ended, unless it was asked to."""
        self._options = options
        self._storage = storage
        self._guards = guards
        self._connections_max = connections_max
        self._begins = begins
        self._machine = _restored(storage)
        self._daemon: Daemon | None = None
        self._stop = asyncio.Event()
        self._hurry = asyncio.Event()

    async def serve(self, listening_socket: socket.socket, make: Callable[..., Daemon]) -> None:
        """Serve until stopped."""
        options = self._options
        loop = asyncio.get_running_loop()
        assert isinstance(loop, Loop)
        loop.set_exception_handler(self._crashed)
        daemon = make(options, self._storage, self._guards, self._connections_max, self._begins, self, loop)
        self._daemon = daemon
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._signalled)
        # Our parent may use `sigwait`, and then we inherit these signals blocked.
        signal.pthread_sigmask(signal.SIG_UNBLOCK, (signal.SIGTERM, signal.SIGINT))
        monitoring = await self._monitored(daemon)
        naming = DnsProcess(options.names, daemon, loop)
        server = listener.Listener(options, listening_socket, daemon.clients.accept, loop)
        daemon.start()
        naming.start()
        self._say_alive()
        if options.embedded:
            await self._until_deserted(daemon)
        else:
            await self._stop.wait()
        notify_supervisor(os.environ, "STOPPING=1")
        server.close()
        if self.end is None:
            await self._until_handed_over(daemon)
        daemon.close()
        naming.close()
        if monitoring is not None:
            monitoring.close()
        await asyncio.sleep(LAST_WORDS_S)
        # From here on we are ending anyway: a second signal must not turn a clean end into a killed one.
        signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGTERM, signal.SIGINT))

    async def _monitored(self, daemon: Daemon) -> Monitoring | None:
        if self._options.metrics is None:
            return None
        listening_socket = listener.bind("--metrics", self._options.metrics)
        monitoring = Monitoring(daemon)
        await monitoring.open(listening_socket)
        log.info("metrics at http://%s/metrics", Address(*listening_socket.getsockname()[:2]))
        return monitoring

    async def _until_handed_over(self, daemon: Daemon) -> None:
        log.info("stopping: handing over")
        handing = asyncio.ensure_future(daemon.hand_over())
        hurrying = asyncio.ensure_future(self._hurry.wait())
        await asyncio.wait({handing, hurrying}, return_when=asyncio.FIRST_COMPLETED)
        for task in (handing, hurrying):
            task.cancel()

    async def _until_deserted(self, daemon: Daemon) -> None:
        """Returns once nobody has needed the embedded group for a while, or when its socket is removed: new programs
        would then start a second group, and both would grant the same locks.
        """
        idle_s, path = 0.0, self._options.listen.path
        place = listener.place(path)
        while idle_s < self._options.idle_exit_s and not self._stop.is_set():
            if listener.place(path) != place:
                log.warning("%s was taken away: another replica takes over", path)
                break
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._stop.wait(), DESERTED_LOOK_S)
            idle_s = idle_s + DESERTED_LOOK_S if daemon.deserted else 0.0

    def _say_alive(self) -> None:
        """Extends systemd's start timeout while a newcomer waits, perhaps for an operator or for other members."""
        if self._daemon is not None and (awaited := self._daemon.awaited):
            until = f"EXTEND_TIMEOUT_USEC={int(6 * ALIVE_S * 1_000_000)}"
            notify_supervisor(os.environ, f"{until}\nSTATUS={awaited}")
            asyncio.get_running_loop().call_later(ALIVE_S, self._say_alive)

    # --- what the replica asks of its process (ReplicaHost)

    def ready(self) -> None:
        options, daemon = self._options, self._daemon
        assert daemon is not None
        where = "in memory only" if options.memory else f"durable in {options.data_dir}"
        if database := daemon.about_database().get("database"):
            where = f"durable in the database {database}"
        of = len(options.cluster) if daemon.core is None else len(daemon.core.servers)
        who = f"replica {daemon.replica}{' of' if daemon.replica <= of else ', one of'} {of}"
        line = f"dthreading-server ready: {who} at {options.address}, {where}"
        say(line, sys.stdout)
        log.info("%s", line)
        notify_supervisor(os.environ, f"READY=1\nSTATUS={line}")

    def ended(self, code: ExitCode, sentence: str) -> None:
        if self.end is None:
            self.end = CannotGoOn(code, sentence)
        self._stop.set()

    def core(self, admission: Admission) -> Replica:
        open_journal(replica=admission.replica, level=self._options.log_level, as_json=self._options.log_json)
        assert self._daemon is not None
        paxos = self._daemon.consensus(admission)
        core = Replica(
            paxos=paxos,
            machine=self._machine or Machine(admission.genesis),
            namespace_term_ms=NEVER_MS if self._options.embedded else int(self._options.lease_s * 1000),
            now_ms=now_ms(),
            life=time.time_ns(),
            genesis=admission.genesis,
            seeds=admission.seeds,
            wall=lambda: time.time_ns() // 1_000_000,
            upgrades=True,
            on_demand=self._options.embedded,  # another of its user's environments may start it next, with older code
        )
        core.lives_in(pid_space(), contained)
        durable = self._storage.recovered.durable
        core.replayed = durable.snapshot_slot + len(durable.entries)
        core.quotas.shares = Shares.of(self._options.calls_per_second_max, self._options.queued_mb_max)
        log.info("recovered: applied up to slot %d of %d", core.machine.applied, core.paxos.chosen)
        return core

    # --- reasons to end

    def _signalled(self) -> None:
        if self._stop.is_set():
            self._hurry.set()
        self._stop.set()

    def _crashed(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Something raised in a callback. A connection's own trouble is not ours; anything else ends the process."""
        del loop
        error = context.get("exception")
        if isinstance(error, OSError) or (error is None and "exception" not in context):
            log.info("%s: %s", context.get("message"), error)
            return
        if self._daemon is not None:
            self._daemon.stop_dead()
        log.error("an error of ours ends this replica: %s", context.get("message"), exc_info=error)
        self.ended(ExitCode.FAILED, f"an error of ours ends this replica; its log has the details: {error!r}")
