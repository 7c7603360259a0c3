# SPDX-License-Identifier: Apache-2.0
"""`dthreading lock NAME -- COMMAND`: runs a command under a lock of the group, for cron jobs and deploy scripts.

This module acquires the lock, or a permit of a semaphore, and watches whether it is lost. That happens when the session
ends, or when an operator takes the lock away. The command itself is run by a supervisor (`supervisor`, or
`windows_supervisor` on Windows), which calls `HeldLock.check` regularly and stops the command after a loss.
"""

import argparse
import contextlib
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from typing import Final, Protocol

import dthreading
from dthreading._client.discovery import embedded, intended_group
from dthreading._client.discovery.advice import advised, given_credentials
from dthreading._client.session.calls import READ
from dthreading._client.session.lease import State
from dthreading._client.settings import client_file, config, projects
from dthreading._client.transport import runtime
from dthreading._system.config_files import seconds_of
from dthreading._system.output import stop_waiting_for_stderr
from dthreading._system.platforms import IS_POSIX
from dthreading._system.signal_masks import block_signals
from dthreading.commands.common import INTERRUPTED, REFUSED, Subcommands, SupervisionFailed
from dthreading.commands.output import print_error
from dthreading.commands.queries import configure_client
from dthreading.errors import AmbiguousName, DThreadingError, GroupUnreachable, ObjectGone, ObjectMismatch
from dthreading.wire.admin.listing import LOCK_LABEL

# --- Holding the lock

POLL_S: Final = 1.0
"""How often to ask whether an operator has taken the lock away; the group sends no notice of that."""


def acquire(name: str, permits: int | None, wait_s: float | None) -> HeldLock | None:
    """Acquires the lock, or one permit of a semaphore if `permits` is given.

    Returns None if `wait_s` runs out. A `wait_s` of None means no limit, and 0 a single attempt.
    """
    lock: dthreading.Lock | dthreading.Semaphore
    if permits is None:
        lock = dthreading.Lock(name=name)
    else:
        lock = dthreading.Semaphore(permits, name=name)
    is_acquired = lock.acquire() if wait_s is None else lock.acquire(timeout=min(wait_s, runtime.TIMEOUT_MAX))
    return HeldLock(name, lock) if is_acquired else None


class HeldLock:
    """A lock or a permit that has just been acquired. A daemon thread watches whether an operator takes it away."""

    def __init__(self, name: str, lock: dthreading.Lock | dthreading.Semaphore) -> None:
        self._name = name
        self._lock = lock
        self._session = runtime.client().session
        self.fence = lock.fence if isinstance(lock, dthreading.Lock) else None
        """The number that identifies this hold of a lock; None for a permit."""
        self._is_taken_away = False
        """Set by the polling thread or by `release`. It is never cleared, so it needs no lock."""
        self._has_reported_loss = False
        threading.Thread(target=self._poll_holder, daemon=True).start()

    def check(self) -> bool:
        """Returns whether the hold is still ours, without waiting. The first call after a loss prints the reason."""
        if self._has_reported_loss:
            return False
        if not self._is_taken_away and runtime.client().holds_are_valid(self._session):
            return True
        self._report_loss()
        return False

    def _report_loss(self) -> None:
        self._has_reported_loss = True
        # `_is_taken_away` does not tell: the group also reports the hold as gone after it has ended the session.
        why = "an operator has taken it" if runtime.client().holds_are_valid(self._session) else "its session is over"
        print_error(f"dthreading: the lock {self._name!r} is lost: {why}")

    def release(self) -> bool:
        """Releases the lock or permit. Returns False if it had been lost."""
        if not self.check():
            return False
        try:
            self._lock.release()
        except RuntimeError, GroupUnreachable:
            # While connected, the release fails only if an operator has taken the lock. An outage that begins only
            # now is harmless: the command has finished, and the lock is freed when the lease expires.
            if runtime.client().state is State.CONNECTED:
                self._is_taken_away = True
                self._report_loss()
                return False
        return True

    def _poll_holder(self) -> None:
        """Runs in the daemon thread, and asks the group about the hold until the hold is gone."""
        block_signals()  # otherwise Ctrl-Z would suspend this process before the supervisor has forwarded it
        while not self._is_taken_away:
            time.sleep(POLL_S)
            with contextlib.suppress(DThreadingError):  # during an outage, the lease decides
                if not self._ask_whether_held():
                    self._is_taken_away = True

    def _ask_whether_held(self) -> bool:
        """Asks the group whether the hold still exists. A permit has no fence, so its semaphore need only exist."""
        # No public method makes these two reads.
        try:
            if self.fence is None:
                self._lock._dthreading_impl.share().call("value", (), READ)
                return True
            holder = self._lock._dthreading_impl.share().call("holder", (), READ).value
        except ObjectGone:
            return False
        if not holder:
            return False
        _session, _thread, fence, _depth = holder
        return bool(fence == self.fence)


# --- The subcommand

ABOUT: Final = "run a command while holding a lock"

# Exit codes. The first three are from sysexits.h, and the others are those of shells.
UNAVAILABLE: Final = 69
LOST: Final = 70
TAKEN: Final = 75
CANNOT_RUN: Final = 126
NOT_FOUND: Final = 127

HELP: Final = f"""exit codes: the command's own, 128 + N if signal N ended it, or
  {TAKEN}   the lock is taken (--no-wait, --wait): the command was not run
  {UNAVAILABLE}   the group cannot be reached, or refuses: the command was not run
  {LOST}   the lock was lost while the command ran (except with --keep-running)
  {CANNOT_RUN}  the command cannot be run; {NOT_FOUND}: it is not found
"""

FENCE_VARIABLE: Final = "DTHREADING_FENCE"

KILL_AFTER_S: Final = 10.0
"""How long the command may clean up after its lock is lost. Short, since another process may hold it meanwhile."""


class _Runner(Protocol):
    """The interface that `Supervisor` and `WindowsSupervisor` share."""

    def run(self, command: list[str], environment: dict[str, str], may_continue: Callable[[], bool], /) -> int: ...


def add_parser(commands: Subcommands, connection_options: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    parser = commands.add_parser(
        "lock",
        parents=[connection_options],
        help=ABOUT,
        description=ABOUT,
        epilog=HELP,
        usage="%(prog)s [OPTIONS] NAME -- COMMAND [ARGUMENT ...]",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("name", metavar="NAME", help="the name of the lock")
    parser.add_argument(
        "command",
        nargs="*",
        metavar="COMMAND",
        help=f"the command to run; it receives the lock's fence in the environment variable {FENCE_VARIABLE}",
    )
    parser.add_argument("--namespace", metavar="TEXT", help="the lock's namespace (default: DTHREADING_NAMESPACE)")
    parser.add_argument(
        "--local", action="store_true", help="use this host's embedded group, even if servers are configured"
    )
    if_taken = parser.add_mutually_exclusive_group()
    if_taken.add_argument("--wait", type=seconds, metavar="SECONDS", help="wait at most this long (default: for ever)")
    if_taken.add_argument("--no-wait", dest="wait", action="store_const", const=0.0, help="the same as --wait 0")
    parser.add_argument("--shared", type=int, metavar="N", help="use a Semaphore(N), so that N commands run at once")
    if_lost = parser.add_mutually_exclusive_group()
    if_lost.add_argument(
        "--kill-after",
        type=seconds,
        default=KILL_AFTER_S,
        metavar="SECONDS",
        help=f"if the lock is lost: the time from SIGTERM to SIGKILL (default {KILL_AFTER_S:g})",
    )
    if_lost.add_argument(
        "--keep-running",
        action="store_true",
        help=f"if the lock is lost: let the command keep running, and exit with its status instead of {LOST}",
    )
    parser.set_defaults(run=_run)


def seconds(text: str) -> float:
    """Parses an option's value. argparse shows this function's name in its error."""
    number = seconds_of(text)
    if math.isnan(number) or number < 0:
        raise ValueError(text)
    return number


def _run(arguments: argparse.Namespace) -> int:
    """Sets up the client and the supervisor, runs the command, and returns one of the exit codes in `HELP`."""
    _check_arguments(arguments)
    grace_s = None if arguments.keep_running else arguments.kill_after
    if sys.platform == "win32":  # each module can be imported only on its own systems
        from dthreading.commands.windows_supervisor import WindowsSupervisor  # noqa: PLC0415

        supervisor = WindowsSupervisor(grace_s)
    else:
        from dthreading.commands.supervisor import Supervisor  # noqa: PLC0415

        supervisor = Supervisor(grace_s, shown_command=arguments.command)

    # The command gets neither the variables that `_configure` sets, nor the fence of an outer `dthreading lock`.
    environment = {name: value for name, value in os.environ.items() if name != FENCE_VARIABLE}
    namespace = _configure(arguments)
    sys.argv[:1] = [_label(arguments.command), "--"]  # the client labels its session with what precedes "--"
    try:
        with supervisor:
            stop_waiting_for_stderr()
            status = _run_under_lock(supervisor, arguments, namespace, environment)
    except SupervisionFailed as error:  # the lock ends with this process
        print_error(f"dthreading: {error}")
        return LOST
    except (RuntimeError, OSError) as error:  # the system has no room for another thread or process
        print_error(f"dthreading: the command was not run: {error}")
        return CANNOT_RUN
    ended_by_ctrl_c = IS_POSIX and status == INTERRUPTED and supervisor.was_interrupted
    if ended_by_ctrl_c:
        _exit_by_sigint()
    return status


def _run_under_lock(
    supervisor: _Runner, arguments: argparse.Namespace, namespace: str, environment: dict[str, str]
) -> int:
    """Acquires the lock, runs the command, and releases the lock. Returns the exit code."""
    try:
        hold = acquire(arguments.name, arguments.shared, arguments.wait)
    except DThreadingError as error:
        print_error(f"dthreading: {error}")
        return REFUSED if isinstance(error, ObjectMismatch | AmbiguousName) else UNAVAILABLE
    if hold is None:
        # `advised` names no group if the folder's project selects it. But a user who needed --local has servers
        # configured, so the advice must name the embedded group explicitly.
        group = [("--servers", embedded.server_name())] if config.current().by_project else given_credentials()
        why = advised("why", arguments.name, namespace=namespace, options=group)
        print_error(f"dthreading: {arguments.name!r} is taken; `{why}` says by whom")
        return TAKEN
    if hold.fence is not None:
        environment = environment | {FENCE_VARIABLE: str(hold.fence)}
    try:
        status = supervisor.run(arguments.command, environment, hold.check)
    except OSError as error:
        print_error(f"dthreading: {arguments.command[0]}: {error.strerror}")
        status = NOT_FOUND if isinstance(error, FileNotFoundError) else CANNOT_RUN
    was_held_throughout = hold.release()
    if not was_held_throughout and not arguments.keep_running:
        return LOST
    return status


def _check_arguments(arguments: argparse.Namespace) -> None:
    if not arguments.command:
        raise ValueError("name the command to run: dthreading lock NAME -- COMMAND")
    if arguments.shared is not None and arguments.shared < 1:
        raise ValueError(f"--shared must be at least 1, not {arguments.shared}")


def _exit_by_sigint() -> None:
    """Ends this process with SIGINT. After Ctrl-C, a shell continues its script unless its child has died that way."""
    runtime.client().close()  # no exit handler will run
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.raise_signal(signal.SIGINT)


def _configure(arguments: argparse.Namespace) -> str:
    """Chooses the group, and returns the namespace. Warns if nothing is configured, as in a crontab without servers."""
    if arguments.local:
        if arguments.servers is not None:
            raise ValueError("--local uses the embedded group, so it cannot be used with --servers")
        os.environ.pop(config.SERVERS_VARIABLE, None)
        os.environ[client_file.FILE_VARIABLE] = os.devnull  # ignore client.toml
        config.configure(embedded=True)
    config.configure(namespace=arguments.namespace)
    settings = configure_client(arguments)
    project = projects.of_typed()  # with servers too, since their use is recorded for the project
    intended_group.check(settings)
    if settings.by_project and not arguments.local:
        print_error(
            f"dthreading: no servers are configured, so the lock {arguments.name!r} holds on this host only: run"
            " `dthreading use SERVERS` to share it, or pass --local"
        )
    return project if settings.by_project else settings.namespace


def _label(command: list[str]) -> str:
    """Returns the name of this process in reports: the program, and the first of its arguments that is a file.

    The other arguments are left out, since they may be secrets.
    """
    program, *arguments = command
    files = [word for word in arguments if os.path.isfile(word)]
    names = [os.path.basename(word) for word in (program, *files[:1])]
    return " ".join([LOCK_LABEL, *names])
