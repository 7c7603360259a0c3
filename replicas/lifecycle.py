# SPDX-License-Identifier: Apache-2.0
"""Starts a replica's daemon and the services around it, and shuts them down again, each in the right order.

A start locks and reads the data directory, binds the port, loads the secret, forms or finds the group, and then reports
that the replica is ready. The directory comes first, because the address that is stored there overrides the options.

A shutdown stops accepting connections, hands the leadership to another replica, and makes the accepted entries durable.
It unlocks the directory last, so that the next replica cannot start while this one still uses the files or the socket.

An unexpected exception in the event loop stops the replica. `_on_callback_error` chooses the exit code and the message.
"""

import asyncio
import contextlib
import os
import socket
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from replicas.daemon.admin_queries import AdminQueries
from replicas.daemon.capacity import resource_limit_mb
from replicas.daemon.disk.damage_advice import explain_unusable, history_cure
from replicas.daemon.disk.data_directory import exit_on_storage_error, open_storage
from replicas.daemon.embedded.embedded_daemon import EmbeddedDaemon
from replicas.daemon.health_check import HealthCheck
from replicas.daemon.page.page_server import PageService
from replicas.daemon.process.exits import (
    ExitCode,
    FatalError,
    die_of_hangup,
    ignore_stop_signals,
    on_hangup,
    on_stop_signals,
)
from replicas.daemon.process.garbage_collector import map_large_blocks, share_one_heap
from replicas.daemon.process.log_output import configure_logging, log
from replicas.daemon.process.loop import Loop
from replicas.daemon.readiness import Readiness, notify_supervisor
from replicas.daemon.server import Daemon
from replicas.daemon.settings.address import Address
from replicas.daemon.settings.options import Options
from replicas.daemon.sockets import listener
from replicas.daemon.sockets.listener import bind_service
from replicas.daemon.sockets.revocation import CredentialsWatch
from replicas.daemon.startup.start_mode import apply_stored_placement, load_credentials
from replicas.machine.bugs import NewerFormat, UnusableState, describe_error, is_bug
from replicas.paxos.values import HistoriesDiffer
lazy from replicas.daemon.dns_process import DnsProcess
lazy from replicas.daemon.metrics.endpoints import Monitoring, StartupProbes

FLUSH_S: Final = 0.05
"""How long closed connections may take to flush, before the loop ends."""


def run(options: Options) -> ExitCode:
    """Serves until asked to stop.

    Raises:
        FatalError: with the message and the exit code.
        BadOptions: the options cannot be followed.

    """
    configure_logging(replica=options.replica, level=options.log_level, as_json=options.log_json)
    if not options.embedded or resource_limit_mb():  # each thread's own heap would take 64 MiB of `ulimit -v`
        share_one_heap()
        map_large_blocks()
    with exit_on_storage_error(), open_storage(options) as storage, contextlib.ExitStack() as stack:
        options = apply_stored_placement(options, storage)
        listening = stack.enter_context(_listening(options))
        if options.address_error:
            _warn_of_ignored_options(options)
        options = _with_bound_address(options, listening)
        listener.log_reach(options, listening)
        credentials = load_credentials(options)
        metrics = stack.enter_context(contextlib.closing(_MetricsPort(options)))
        with asyncio.Runner(loop_factory=Loop) as runner:
            loop = runner.get_loop()
            assert isinstance(loop, Loop)
            try:
                daemon = _daemon_class(options)(options, storage, credentials, loop)
            except UnusableState as error:
                raise FatalError(ExitCode.DATA_GONE, _explain(error, options)) from None
            log.addFilter(daemon.add_servers_to_record)
            stack.callback(log.removeFilter, daemon.add_servers_to_record)
            signals = _StopSignals(daemon)
            runner.run(_serve(daemon, listening, metrics, signals))
    if daemon.failure is not None:
        raise daemon.failure
    log.info("stopped")
    if signals.has_hung_up and not signals.has_stop_signal:
        die_of_hangup()
    return ExitCode.STOPPED


def _with_bound_address(options: Options, listening: socket.socket) -> Options:
    """Gives a group of one the address of its socket, since the system may have chosen the port."""
    if len(options.cluster) != 1:
        return options
    address = listener.advertised_address(options, listening)
    return replace(options, address=address, cluster=(address,))


def _warn_of_ignored_options(options: Options) -> None:
    """Warns that the membership in the data directory overrides the options that contradict it."""
    members = ", ".join(map(str, options.cluster))
    stored = f"{options.data_dir} says that it is replica {options.replica} of {members}, which takes precedence"
    log.warning("%s; the options say otherwise: %s", stored, options.address_error)


@contextlib.contextmanager
def _listening(options: Options) -> Iterator[socket.socket]:
    """Opens the listening socket. At the end, removes its path if we made it and it is still ours.

    The path is removed before the socket is closed: otherwise another replica could replace it as stale, and we would
    remove the new one. The directory must still be locked then, since its next owner binds its own socket.
    """
    path = options.listen.path
    owns_path = bool(path) and options.listen_fd is None
    with listener.listen(options) as listening:
        inode = listener.inode(path)
        try:
            yield listening
        finally:
            if owns_path and listener.inode(path) == inode:
                with contextlib.suppress(OSError):
                    os.unlink(path)  # noqa: PTH108 - a socket


def _daemon_class(options: Options) -> type[Daemon]:
    """Returns the class of daemon for these options: with a database, embedded, or an ordinary server."""
    if options.database:
        from replicas.postgres.daemon import DatabaseDaemon  # noqa: PLC0415 - optional dependency

        return DatabaseDaemon
    if options.embedded:
        return EmbeddedDaemon
    return Daemon


async def _serve(daemon: Daemon, listening: socket.socket, metrics: _MetricsPort, signals: _StopSignals) -> None:
    """Runs the daemon and the services around it until it stops."""
    loop = daemon.loop
    loop.set_exception_handler(lambda _, context: _on_callback_error(daemon, context))
    signals.install()

    services = _Services(daemon)
    await services.bind(metrics.listening)
    server = listener.Listener(daemon.options, listening, daemon.clients.accept, loop)
    services.start()
    metrics.stop_probes()

    await daemon.run()

    notify_supervisor("STOPPING=1")
    server.close()
    if daemon.failure is None:
        await _hand_over(daemon, signals.second_signal)
    services.close()
    await asyncio.sleep(FLUSH_S)
    # We are exiting anyway: another signal must not turn a clean exit into a kill.
    ignore_stop_signals()


class _Services:
    """The daemon and the services around it. Call `bind`, `start` and `close`, in that order."""

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self._health = HealthCheck(daemon)
        self._page = PageService(daemon, self._health)
        self._credentials_watch = CredentialsWatch(daemon.credentials, daemon.clients, daemon.loop, daemon)
        self._monitoring: Monitoring | None = None
        self._dns: DnsProcess | None = None
        daemon.admin = AdminQueries(daemon, self._health, self._page)

    async def bind(self, metrics: socket.socket | None) -> None:
        """Serves the metrics and opens the port for DNS, if the options ask for them. Raises BadOptions on failure."""
        options = self._daemon.options
        if metrics is not None:
            self._monitoring = Monitoring(self._daemon, self._health)
            await self._monitoring.open(metrics)
        if options.dns is not None:
            self._dns = DnsProcess(options.dns, self._daemon)

    def start(self) -> None:
        """Starts the daemon and its services."""
        self._page.start()  # first, so that a port in use ends the start before any peer is dialed
        self._daemon.start()
        self._credentials_watch.start()
        self._health.start()
        if self._dns is not None:
            self._dns.start()
        Readiness(self._daemon).start()  # needs the core that the daemon's `start` may have made

    def close(self) -> None:
        for part in (self._credentials_watch, self._health, self._page, self._daemon, self._dns, self._monitoring):
            if part is not None:
                part.close()


class _StopSignals:
    """Stops the daemon when SIGTERM or SIGINT arrives. A second such signal cuts the hand-over short.

    SIGHUP stops the daemon too, but does not count as a first or second signal: systemd ends a login with SIGTERM and
    SIGHUP, which arrive in any order.
    """

    def __init__(self, daemon: Daemon) -> None:
        self._daemon = daemon
        self.has_hung_up = False
        self.has_stop_signal = False
        self.second_signal = asyncio.Event()

    def install(self) -> None:
        on_stop_signals(self._daemon.loop, self._on_stop_signal)
        on_hangup(self._daemon.loop, self._on_hangup)

    def _on_stop_signal(self) -> None:
        if self.has_stop_signal:
            self.second_signal.set()
        self.has_stop_signal = True
        self._daemon.stopping.set()

    def _on_hangup(self) -> None:
        self.has_hung_up = True
        self._daemon.stopping.set()


class _MetricsPort:
    """The listening socket of `--metrics`, if that option is given.

    The socket is opened before the daemon is made, since the daemon's constructor may wait for a database, and health
    probes need an answer meanwhile.
    """

    def __init__(self, options: Options) -> None:
        self.listening: socket.socket | None = None
        self._probes: StartupProbes | None = None
        if options.metrics is None:
            return
        self.listening = bind_service("--metrics", options.metrics)
        self.listening.listen()
        host, port, *_ = self.listening.getsockname()
        log.info("metrics at http://%s/metrics", Address(host, port))
        if options.database:
            self._probes = StartupProbes()
            self._probes.start(self.listening)

    def stop_probes(self) -> None:
        """Stops answering probes on behalf of the starting server."""
        if self._probes is not None:
            self._probes.stop()

    def close(self) -> None:
        self.stop_probes()
        if self.listening is not None:
            self.listening.close()


async def _hand_over(daemon: Daemon, interrupt: asyncio.Event) -> None:
    """Lets the daemon hand over its leadership and finish its writes, unless `interrupt` is set first."""
    log.info("stopping: handing over")
    tasks = {daemon.loop.spawn(daemon.hand_over(), "hand over"), asyncio.ensure_future(interrupt.wait())}
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in tasks:
        task.cancel()


def _explain(error: UnusableState, options: Options) -> str:
    """Returns the message about an unusable state. A traceback would bury it, so that is logged only for debugging."""
    log.debug("the state is unusable", exc_info=error)
    return explain_unusable(error, options)


def _as_unusable_state(error: BaseException | None, daemon: Daemon) -> UnusableState | None:
    """Returns an `UnusableState` if the error is a bug in loading, applying or writing the state, or else None."""
    if isinstance(error, UnusableState):
        return error
    if error is None or not is_bug(error) or daemon.core is None or not daemon.core.applier.failed_slot:
        return None
    slot = daemon.core.applier.failed_slot
    unusable = UnusableState(f"the entry of slot {slot} cannot be applied ({describe_error(error)})")
    unusable.__cause__ = error
    return unusable


def _on_callback_error(daemon: Daemon, context: dict[str, Any]) -> None:
    """The loop's exception handler. An OSError concerns only one connection; any other error stops the replica."""
    error = context.get("exception")
    if isinstance(error, OSError) or "exception" not in context:  # without an exception, it is a warning of asyncio
        log.info("%s: %s", context.get("message"), error)
        return
    daemon.halt()
    if isinstance(error, HistoriesDiffer):
        cure = history_cure(daemon.options.data_dir)
        daemon.fail(ExitCode.DATA_GONE, f"this replica's history differs from another member's: {error}. {cure}")
        return
    if isinstance(error, NewerFormat):
        daemon.fail(ExitCode.REFUSED, str(error))  # it names the cure
        return
    if unusable := _as_unusable_state(error, daemon):
        # A supervisor may restart it: an entry can also fail on what only this process had, outside the state.
        daemon.fail(ExitCode.FAILED, _explain(unusable, daemon.options))
        return
    log.error("an internal error stops this replica: %s", context.get("message"), exc_info=error)
    daemon.fail(ExitCode.FAILED, f"an internal error stops this replica; its log has the details: {error!r}")
