# SPDX-License-Identifier: Apache-2.0
"""Starts the daemon and its services from the options, and shuts them down on a signal, each in the right order.

Start: lock and read the directory, bind the port, read the secret, form or find the group, report readiness.
Shutdown: stop accepting, hand over leadership, make what was accepted durable, and unlock the directory last.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from replicas.daemon.admin_queries import AdminQueries
from replicas.daemon.disk.data_directory import exit_on_storage_error, open_storage
from replicas.daemon.dns_process import DnsProcess
from replicas.daemon.embedded.embedded_daemon import EmbeddedDaemon
from replicas.daemon.health_check import HealthCheck
from replicas.daemon.metrics.endpoints import Monitoring
from replicas.daemon.page.page_service import PageService
from replicas.daemon.process.exits import ExitCode
from replicas.daemon.process.log_output import configure_logging, log, notify_supervisor
from replicas.daemon.process.loop import Loop
from replicas.daemon.readiness import Readiness
from replicas.daemon.server import Daemon
from replicas.daemon.settings.address import Address
from replicas.daemon.settings.options import Options
from replicas.daemon.sockets import listener
from replicas.daemon.sockets.credentials import credentials
from replicas.daemon.sockets.revocation import Revocation
from replicas.daemon.startup.start_mode import placed

__all__ = ["run"]

FLUSH_S: Final = 0.05
"""How long closed connections may take to flush, before the loop ends."""

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


def run(options: Options) -> ExitCode:
    """Serve until asked to stop.

    Raises:
        FatalError: with the message and the exit code.
        BadOptions: the options cannot be followed.

    """
    configure_logging(replica=options.replica, level=options.log_level, as_json=options.log_json)
    with exit_on_storage_error(), open_storage(options) as storage, contextlib.ExitStack() as stack:
        options = placed(options, storage)
        socket_ = stack.enter_context(_listening(options))
        if options.problem:
            members = ", ".join(map(str, options.cluster))
            going_on = f"{options.data_dir} says that it is replica {options.replica} of {members}, and it goes on so"
            log.warning("%s; the options say otherwise: %s", going_on, options.problem)
        if len(options.cluster) == 1:
            address = listener.known_address(options, socket_)
            options = replace(options, address=address, cluster=(address,))
        guards = credentials(options)
        with asyncio.Runner(loop_factory=Loop) as runner:
            loop = runner.get_loop()
            assert isinstance(loop, Loop)
            daemon = _daemon_class(options)(options, storage, guards, loop)
            runner.run(_serve(daemon, socket_))
    if daemon.failure is not None:
        raise daemon.failure
    log.info("stopped")
    return ExitCode.STOPPED


@contextlib.contextmanager
def _listening(options: Options) -> Iterator[socket.socket]:
    """The listening socket. At the end its path is removed, if we made it and it is still ours, before the socket is
    closed: otherwise another replica could replace it as stale, and we would remove the new one. This also comes before
    the directory is unlocked, since the next owner binds its own socket.
    """
    with listener.listen(options) as socket_:
        inode = listener.inode(options.listen.path)
        try:
            yield socket_
        finally:
            if options.listen.path and options.listen_fd is None and listener.inode(options.listen.path) == inode:
                with contextlib.suppress(OSError):
                    os.unlink(options.listen.path)  # noqa: PTH108 - a socket


def _daemon_class(options: Options) -> type[Daemon]:
    if options.database:
        from replicas.daemon.database.database_daemon import DatabaseDaemon  # noqa: PLC0415 - an extra

        return DatabaseDaemon
    return EmbeddedDaemon if options.embedded else Daemon


async def _serve(daemon: Daemon, listening: socket.socket) -> None:
    """Runs the daemon and the services around it until it stops."""
    options, loop = daemon.options, daemon.loop
    loop.set_exception_handler(lambda _, context: _crashed(daemon, context))
    second_signal = asyncio.Event()

    def signalled() -> None:
        if daemon.stopping.is_set():
            second_signal.set()
        daemon.stopping.set()

    for number in STOP_SIGNALS:
        loop.add_signal_handler(number, signalled)
    # Our parent may use `sigwait`, and then we inherit these signals blocked.
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)

    health = HealthCheck(daemon)
    page = PageService(daemon, health)
    revocation = Revocation(daemon.credentials, daemon.clients, loop)
    daemon.admin = AdminQueries(daemon, health, page)
    monitoring = None if options.metrics is None else await _serve_metrics(options.metrics, daemon, health)
    dns = None if options.names is None else DnsProcess(options.names, daemon)
    server = listener.Listener(options, listening, daemon.clients.accept, loop)
    page.start()
    daemon.start()
    revocation.start()
    health.start()
    if dns is not None:
        dns.start()
    Readiness(daemon).start()

    await daemon.run()

    notify_supervisor("STOPPING=1")
    server.close()
    if daemon.failure is None:
        await _hand_over(daemon, second_signal)
    for part in (revocation, health, page, daemon, dns, monitoring):
        if part is not None:
            part.close()
    await asyncio.sleep(FLUSH_S)
    # We are exiting anyway: another signal must not turn a clean exit into a kill.
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)


async def _serve_metrics(address: Address, daemon: Daemon, health: HealthCheck) -> Monitoring:
    listening = listener.bind("--metrics", address)
    monitoring = Monitoring(daemon, health)
    await monitoring.open(listening)
    log.info("metrics at http://%s/metrics", Address(*listening.getsockname()[:2]))
    return monitoring


async def _hand_over(daemon: Daemon, interrupt: asyncio.Event) -> None:
    log.info("stopping: handing over")
    tasks = {asyncio.ensure_future(daemon.hand_over()), asyncio.ensure_future(interrupt.wait())}
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in tasks:
        task.cancel()


def _crashed(daemon: Daemon, context: dict[str, Any]) -> None:
    """A callback has raised. An OSError concerns one connection; anything else ends the process."""
    error = context.get("exception")
    if isinstance(error, OSError) or "exception" not in context:
        log.info("%s: %s", context.get("message"), error)
        return
    daemon.halt()
    log.error("an error of ours ends this replica: %s", context.get("message"), exc_info=error)
    daemon.fail(ExitCode.FAILED, f"an error of ours ends this replica; its log has the details: {error!r}")
