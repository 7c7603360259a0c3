# SPDX-License-Identifier: Apache-2.0
"""`dthreading lock NAME -- COMMAND`: runs a command under a lock of the group, for cron jobs and deploy scripts."""

from __future__ import annotations

import argparse
import contextlib
import math
import os
import signal
import sys
import threading
import time
from pathlib import Path
from typing import Any, Final

import dthreading
from dthreading._client.calls import runtime
from dthreading._client.session.calls import READ
from dthreading._client.session.lease import State
from dthreading._client.settings import client_file, config, projects
from dthreading._system.spellings import seconds_of
from dthreading.commands.printing import print_error
from dthreading.commands.queries import settings_of
from dthreading.errors import DThreadingError, GroupUnreachable, ObjectGone
from dthreading.wire.admin.listing import RUNS

__all__ = ["add_parser"]

ABOUT: Final = "run a command while holding a lock"

# As in sysexits.h, and as shells have them.
UNAVAILABLE: Final = 69
LOST: Final = 70
TAKEN: Final = 75
CANNOT_RUN: Final = 126
NOT_FOUND: Final = 127

HELP: Final = f"""exit codes: the command's own, 128 + N if signal N ended it, or
  {TAKEN}   the lock is taken (--no-wait, --wait): the command was not run
  {UNAVAILABLE}   the group cannot be reached, or refuses: the command was not run
  {LOST}   the lock was lost while the command ran
  {CANNOT_RUN}  the command cannot be run; {NOT_FOUND}: it is not found
"""

FENCE_VARIABLE: Final = "DTHREADING_FENCE"

KILL_AFTER_S: Final = 10.0
"""Time to clean up, as containers get it. Short, since another process may hold the lock meanwhile."""

POLL_S: Final = 1.0
"""How often to ask whether an operator has taken the lock away; the group sends no notice of that."""


def add_parser(commands: Any, connection_options: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    locking = commands.add_parser(
        "lock", parents=[connection_options], help=ABOUT, description=ABOUT, epilog=HELP,
        usage="%(prog)s [OPTIONS] NAME -- COMMAND [ARGUMENT ...]", formatter_class=argparse.RawDescriptionHelpFormatter,
    )  # fmt: skip
    locking.add_argument("name", metavar="NAME", help="the name of the lock")
    locking.add_argument("command", nargs="*", metavar="COMMAND", help=f"it gets the fence in {FENCE_VARIABLE}")
    locking.add_argument("--namespace", metavar="TEXT", help="the lock's namespace (default: DTHREADING_NAMESPACE)")
    local = "use this host's embedded group, even if servers are configured"
    locking.add_argument("--local", action="store_true", help=local)
    waiting = locking.add_mutually_exclusive_group()
    waiting.add_argument("--wait", type=seconds, metavar="SECONDS", help="wait at most this long (default: for ever)")
    waiting.add_argument("--no-wait", dest="wait", action="store_const", const=0.0, help="the same as --wait 0")
    locking.add_argument("--shared", type=int, metavar="N", help="use a Semaphore(N), so that N commands run at once")
    losing = locking.add_mutually_exclusive_group()
    killing = f"if the lock is lost: the time from SIGTERM to SIGKILL (default {KILL_AFTER_S:g})"
    losing.add_argument("--kill-after", type=seconds, default=KILL_AFTER_S, metavar="SECONDS", help=killing)
    losing.add_argument("--keep-running", action="store_true", help="if the lock is lost: let the command run on")
    locking.set_defaults(run=_run)


def seconds(text: str) -> float:
    """Parses an option's value. argparse shows this function's name in its error."""
    if math.isnan(number := seconds_of(text)) or number < 0:
        raise ValueError(text)
    return number


def _run(arguments: argparse.Namespace) -> int:
    if not arguments.command:
        raise ValueError("name the command to run: dthreading lock NAME -- COMMAND")
    if arguments.shared is not None and arguments.shared < 1:
        raise ValueError(f"--shared {arguments.shared} lets nobody in: it is at least 1")
    if not hasattr(os, "fork"):
        raise ValueError("`dthreading lock` needs the signals and forks of Linux or macOS")
    from dthreading.commands.supervisor import Supervisor  # noqa: PLC0415 - needs POSIX signals

    # Copy it first, since `configure` adds to the environment.
    environment = {name: value for name, value in os.environ.items() if name != FENCE_VARIABLE}
    _configure(arguments)
    sys.argv[0] = _label(arguments.command)
    with Supervisor(None if arguments.keep_running else arguments.kill_after) as supervisor:
        try:
            hold = _take(arguments.name, arguments.shared, arguments.wait)
        except DThreadingError as error:
            print_error(f"dthreading: {error}")
            return 2 if isinstance(error, dthreading.ObjectMismatch) else UNAVAILABLE
        if hold is None:
            print_error(f"dthreading: {arguments.name!r} is taken; `dthreading why` says by whom")
            return TAKEN
        if hold.fence is not None:
            environment[FENCE_VARIABLE] = str(hold.fence)
        try:
            status = supervisor.run(arguments.command, environment, hold.is_valid)
        except OSError as error:
            print_error(f"dthreading: {arguments.command[0]}: {error.strerror}")
            status = NOT_FOUND if isinstance(error, FileNotFoundError) else CANNOT_RUN
        if not hold.release() and not arguments.keep_running:
            return LOST
    if status == 128 + signal.SIGINT and supervisor.was_interrupted:
        # A shell continues its script after Ctrl-C unless its child died of SIGINT.
        runtime.client().close()
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.raise_signal(signal.SIGINT)
    return status


def _configure(arguments: argparse.Namespace) -> None:
    """Chooses the group and the namespace. Warns if nothing is configured, as in a crontab that lacks the servers."""
    if arguments.local:
        if arguments.servers is not None:
            raise ValueError("--local uses the embedded group, so it goes without --servers")
        os.environ.pop(config.SERVERS_VARIABLE, None)
        os.environ[client_file.FILE_VARIABLE] = os.devnull
    config.configure(namespace=arguments.namespace)
    if settings_of(arguments).by_project:
        config.configure(namespace=projects.of_typed())
        if not arguments.local:
            print_error(
                f"dthreading: no servers are configured, so the lock {arguments.name!r} holds on this host only: run"
                " `dthreading use SERVERS` to share it, or give --local"
            )


def _label(command: list[str]) -> str:
    """How reports name this process: by the program, and by the first file among its arguments, such as a script.
    The other arguments may be secrets.
    """
    files = [word for word in command[1:] if os.path.isfile(word)]  # noqa: PTH113 - it never raises
    return " ".join([RUNS, *(Path(word).name for word in (command[0], *files[:1]))])


def _take(name: str, shared: int | None, wait_s: float | None) -> _Hold | None:
    """Acquires the lock or a permit. None: others hold it."""
    lock = dthreading.Lock(name=name) if shared is None else dthreading.Semaphore(shared, name=name)
    if wait_s is None:
        taken = lock.acquire()
    else:
        # The first call also times out if the group is unreachable; the second one raises then.
        taken = (wait_s > 0 and lock.acquire(timeout=min(wait_s, runtime.TIMEOUT_MAX))) or lock.acquire(blocking=False)
    return _Hold(name, lock) if taken else None


class _Hold:
    """A lock or a permit that was taken just now, and whether it is still ours."""

    def __init__(self, name: str, lock: dthreading.Lock | dthreading.Semaphore) -> None:
        self._name = name
        self._lock = lock
        self._session = runtime.client().session
        self.fence = lock.fence if isinstance(lock, dthreading.Lock) else None
        self._is_taken_away = False
        self._is_lost = False
        threading.Thread(target=self._poll_holder, daemon=True).start()

    def is_valid(self) -> bool:
        """Whether the hold is still ours. Never waits, and reports a loss once."""
        if not self._is_lost and (self._is_taken_away or not runtime.client().holds_are_valid(self._session)):
            self._is_lost = True
            why = "an operator has taken it" if self._is_taken_away else "its session is over"
            with contextlib.suppress(OSError):  # the command is stopped all the same
                print_error(f"dthreading: the lock {self._name!r} is lost: {why}")
        return not self._is_lost

    def release(self) -> bool:
        """Releases it. Returns whether it was ours until now."""
        if not self.is_valid():
            return False
        try:
            self._lock.release()
        except (RuntimeError, GroupUnreachable):
            # An outage that begins only now has done no harm, and the lease gives the lock back.
            if runtime.client().state is State.CONNECTED:
                self._is_taken_away = True
                return self.is_valid()
        return True

    def _poll_holder(self) -> None:
        while not self._is_taken_away:
            time.sleep(POLL_S)
            try:
                holder = self._lock._proxy_call("value" if self.fence is None else "holder", (), READ).value  # noqa: SLF001
            except ObjectGone:
                self._is_taken_away = True
            except DThreadingError:  # the lease decides
                continue
            else:
                if self.fence is not None:
                    _, _, fence, _ = holder or (0, 0, None, 0)
                    self._is_taken_away |= fence != self.fence
