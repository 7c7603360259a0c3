# SPDX-License-Identifier: Apache-2.0
"""Creates the process's client for each group at its first use, and handles forks and the exit.

Importing this module opens nothing and starts nothing. `client()` is the way to get a client.

A forked child must not use its parent's connection or session, so it discards the inherited clients and makes its own.
At exit, the process waits for its last calls and tells the group to end its sessions, so that its locks are free at
once and not one lease later.

A process that has only deleted objects so far uses a `ProvisionalClient`.
"""

import atexit
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import MappingProxyType
from typing import TYPE_CHECKING, Final
lazy from collections.abc import Callable

from dthreading._client.discovery import intended_group
from dthreading._client.process import logger
from dthreading._client.process.logger import warn_once
from dthreading._client.process.threads import renumber, thread_token
from dthreading._client.session.calls import OWN_GROUP
from dthreading._client.session.core import ClientSession
from dthreading._client.session.lease import State
from dthreading._client.settings import config
from dthreading._client.settings.config import Settings
from dthreading._client.settings.environment_check import TEST_BOARD_VARIABLE
from dthreading._client.transport.client import TIMEOUT_MAX, Client
from dthreading._system import unpatched
from dthreading._system.os_calls import getpid, monotonic, sleep
lazy from dthreading._client.session.calls import Target
lazy from dthreading._client.transport.read_cache import ReadCache

__all__ = [
    "TIMEOUT_MAX",
    "Client",
    "ProcessClient",
    "ProvisionalClient",
    "bind",
    "bind_for_name",
    "client",
    "client_for_deletion",
    "clients",
    "close_if",
    "drop",
    "exit_hooks",
    "forking_thread",
    "has_group",
    "is_connected",
    "is_current",
    "is_in_process",
    "may_wait",
    "on_other_client",
    "read_cache",
    "thread_token",
]


# --- The class of this process's clients. It is chosen once, so that only a test's programs pay for injected races.

if TYPE_CHECKING or TEST_BOARD_VARIABLE not in os.environ:
    from dthreading._client.transport.client import Client as ProcessClient
else:
    from dthreading._client.transport.race_injection import RacedClient as ProcessClient


# --- The client for deletions before the first use

POLL_S: Final = 0.002
"""How often the client that succeeds a provisional one checks whether the last deletions are answered."""

HAND_OVER_LEASES: Final = 2
"""For how many leases the successor waits. The provisional session ends sooner, unless its service thread is stuck."""


class ProvisionalClient(ProcessClient):
    """The client through which a process deletes objects, until it uses their group for anything else.

    A deletion does not count as the first use of a group: a later `configure` still applies, the group may be replaced,
    and an outage does not call `on_lost`. A separate session for each deletion would achieve the same, but at five
    times the cost. Worse, an interrupted deletion could then take effect after the program's next calls, and delete a
    queue that they have just filled.

    At the first other use, this client becomes the process's client, or hands over to a new one.
    """

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings._replace(on_lost=None))
        self._deletions: set[object] = set()  # a token for each deletion that is inside `held_open`
        self._has_handed_over = False

    @contextmanager
    def held_open(self) -> Iterator[None]:
        """Encloses a deletion, so that a hand-over in another thread does not close the client meanwhile."""
        token = object()
        try:
            self._deletions.add(token)
            yield
        finally:
            self._deletions.discard(token)
            self._close_if_finished()

    def successor(self, settings: Settings) -> Client:
        """Returns a client with these settings, whose calls take effect after this client's deletions.

        This client is reused if it has these settings and is still connected; otherwise its group may have been
        replaced. A new client does nothing until its first call. Its callers then wait for the hand-over as they would
        for a slow group, with their own timeouts.
        """
        is_connected = self.service.dialer.link is not None and not self.closed
        can_connect_anew = not sys.is_finalizing()  # connecting needs imports
        if is_connected and (settings == self.settings or not can_connect_anew):
            return self
        successor = ProcessClient(settings)
        successor.service.hand_over = self._hand_over
        return successor

    def _hand_over(self) -> ClientSession | None:
        """Waits until all deletions are answered or withdrawn. Returns the session if the group may still have it."""
        until = monotonic() + HAND_OVER_LEASES * self.settings.lease
        while self._is_busy() and monotonic() < until:
            sleep(POLL_S)
        session = self.service.session
        is_lost = session is not None and session.state is State.LOST
        self._has_handed_over = True
        self._close_if_finished()
        return session if is_lost else None

    def _is_busy(self) -> bool:
        if self.service.is_behind():
            return not self.closed  # a closed client never catches up
        session = self.service.session
        return session is not None and not session.over and bool(session.in_flight() or session.pending)

    def _close_if_finished(self) -> None:
        if self._has_handed_over and not self._deletions:
            self.close()


# --- The clients of the process

_EXIT_PRIORITY: Final = -100
"""`multiprocessing` runs finalizers with a low priority last. The others may still need the session."""

_IMPORTING_PID: Final = getpid()
"""The process that has registered `_at_exit` with `atexit`. A forked child of `multiprocessing` drops that handler."""

_clients: Final[dict[str, Client]] = {}
"""The clients, by the key of their group.

Threads and signal handlers may race to create the client. `dict.setdefault` picks one winner without a lock.
"""
clients: Final = MappingProxyType(_clients)
"""The clients that exist, for callers that must not create one."""
_provisional: Final[dict[str, ProvisionalClient]] = {}
"""The provisional clients, by the key of their group. Deletions use one only while `_clients` lacks that key."""

on_other_client: Final[list[Callable[[Client], object]]] = []
"""Functions to call with each new client of another group than the process's own."""


def client(group: str = OWN_GROUP) -> Client:
    """Returns the process's client for that group. It is made at the first use, and again in a forked child."""
    if _process.pid != getpid():
        _after_fork_in_child()
    current = _clients.get(group)
    if current is not None:
        if not current.closed:
            return current
        _clients.pop(group, None)  # not atomic with the check: threads that race after a `close` may get two clients
    if group and is_in_process():
        return _clients.setdefault(group, _clients[OWN_GROUP])
    settings = config.of_group(group) if group else bind()
    provisional = _provisional.get(group)
    candidate = ProcessClient(settings) if provisional is None else provisional.successor(settings)
    new_client = _clients.setdefault(group, candidate)
    _prepare_exit(new_client)
    if group and new_client is candidate:
        for hook in on_other_client:
            hook(new_client)
    return new_client


def close_if(unused: Client, is_unused: Callable[[], bool]) -> None:
    """Closes and forgets a client, if `is_unused` is still true once no other thread can find that client."""
    group = unused.settings.key
    if _clients.get(group) is not unused or not is_unused():
        return
    _clients.pop(group, None)
    if not is_unused():
        _clients.setdefault(group, unused)
        return
    if _provisional.get(group) is unused:
        _provisional.pop(group, None)
    unused.close()


@contextmanager
def client_for_deletion(settings: config.Settings) -> Iterator[Client]:
    """Yields the process's client for that group if there is one, and otherwise the provisional client."""
    _after_fork_in_child()
    group = settings.key
    if group in _clients:
        yield client(group)
        return
    provisional = _provisional.get(group)
    if provisional is None:
        provisional = _provisional.setdefault(group, ProvisionalClient(settings))
        _prepare_exit(provisional)
    with provisional.held_open():
        is_superseded = group in _clients or provisional.closed  # by another thread, since the check above
        yield client(group) if is_superseded else provisional


def is_connected(group: str) -> bool:
    """Returns whether the client that would make a deletion has a connection."""
    current = _clients.get(group) or _provisional.get(group)
    return current is not None and current.service.dialer.link is not None


def _check_late_settings(names: list[str], new: config.Settings) -> None:
    """Refuses an `on_lost` that differs from a running client's. Warns of a lease or patience, which children get."""
    installed: list[object] = list(_clients.values())  # a test may have installed one of another class
    running = [current.settings for current in installed if isinstance(current, Client) and not current.closed]
    # The client of another group follows `configure`: see `Settings.effective_on_lost`.
    if "on_lost" in names and any(not old.key and old.on_lost != new.on_lost for old in running):
        raise RuntimeError(
            "configure(on_lost=...) came after the first use, so it would not apply to this process's running session:"
            " call it before any lock or queue is used, also before importing a module that uses one"
        )
    differs = {
        "lease": any(old.lease != new.lease for old in running),
        "patience": any(old.patience != new.patience for old in running),
    }
    if late := [f"{name}=..." for name in names if differs.get(name)]:
        warn_once(
            f"configure({', '.join(late)}) came after the first use, so it does not apply to this process's running"
            " session: call it before any lock or queue is used"
        )


def _prepare_exit(new_client: Client) -> None:
    """Makes a child of `multiprocessing` end the client's session when it exits."""
    util = sys.modules.get("multiprocessing.util")  # a child of `multiprocessing` has always imported it
    if util is not None:
        _hook_multiprocessing(new_client)
        # A child that gets a proxy as an argument creates its client before multiprocessing clears the finalizers
        # inherited from the parent. So register again after that.
        util.register_after_fork(new_client, _hook_multiprocessing)


def bind() -> config.Settings:
    """Binds the process to its own group. Raises WrongGroup if it has no group, not even a test's local one."""
    return config.bind() if is_in_process() else config.bind_to_group()


def bind_for_name() -> config.Settings:
    """Binds the process like `bind`, for a shared object.

    It also raises WrongGroup if another group seems to be meant.
    """
    return config.bind() if is_in_process() else intended_group.bind()


def read_cache(group: str = OWN_GROUP) -> ReadCache | None:
    """Returns the client's `read_cache`, or None if there is no client yet, or it is a test's client without a cache.

    It leaves out the system call by which `client` detects a fork. Until our fork hook has run, the child has the
    parent's connection and change counts, so the parent's answers are valid there too.
    """
    return getattr(_clients.get(group), "read_cache", None)


def drop(target: Target, pin: Callable[[], object] | None = None) -> None:
    """Detaches the target of a proxy that is gone, if there is a client. Finalizers call this: see `Client.detach`."""
    current = _clients.get(target.group)
    if current is not None:
        current.detach(target, pin)


def is_current(used: Client) -> bool:
    """Returns whether new calls still go to that client.

    A wait is repeated only if they do. Otherwise a wait that a test has left behind would reach the next test's group,
    or the configured servers.
    """
    return not used.closed and used in list(_clients.values())


def is_in_process() -> bool:
    """Returns whether the group of `testing.local` stands in for all groups. Only its client has `define`."""
    return hasattr(_clients.get(OWN_GROUP), "define")


def may_wait() -> bool:
    """Returns whether the calling thread may block on a call, which the service thread of a client may not."""
    return not sys.is_finalizing() and all(current.may_wait() for current in list(_clients.values()))


def has_group() -> bool:
    """Returns whether this process has a session with its own group."""
    current = _clients.get(OWN_GROUP)
    return current is not None and current.session != 0


class _Process:
    """The process's pid, and the token of the parent's thread that forked it."""

    def __init__(self, pid: int, forking_thread: int) -> None:
        self.pid = pid
        self.forking_thread = forking_thread
        self.has_run_exit_hooks = False


_process = _Process(getpid(), forking_thread=0)


def forking_thread() -> int:
    """In a forked child, returns the token that its first thread had in the parent."""
    return _process.forking_thread


exit_hooks: Final[list[Callable[[], object]]] = []
"""Functions to call at exit, while the process still has its session. Modules append theirs when they are imported."""


def _at_exit() -> None:
    """Runs the exit hooks once, and ends the sessions.

    With `multiprocessing` this is called several times. Each call waits for the calls that were made before it.
    """
    hooks = [] if _process.has_run_exit_hooks else exit_hooks
    _process.has_run_exit_hooks = True
    for hook in hooks:
        try:
            hook()
        except Exception:  # noqa: BLE001 - a warning under `-W error` must not skip the last calls and the goodbye
            logger.report_exception()
    for current in {*_clients.values(), *_provisional.values()}:
        current.say_goodbye()
    logger.finish()


def _hook_multiprocessing(_: Client) -> None:
    """Registers `_at_exit` as a finalizer of `multiprocessing`, whose children exit without running `atexit`."""
    sys.modules["multiprocessing.util"].Finalize(None, _at_exit_of_multiprocessing, exitpriority=_EXIT_PRIORITY)


def _at_exit_of_multiprocessing() -> None:
    """Calls `_at_exit`, unless `atexit` has yet to: the program's handlers come in between, and may need the hooks."""
    is_atexit_to_follow = getpid() == _IMPORTING_PID and not unpatched.main_thread().is_alive()
    if _process.has_run_exit_hooks or not is_atexit_to_follow:
        _at_exit()


def _after_fork_in_child() -> None:
    """Discards the parent's clients, once in each child.

    `client` calls this too, since fork hooks that were registered before ours may already use our locks.
    """
    global _process  # noqa: PLW0603 - replaced whole, so that both fields change in one step
    if _process.pid == getpid():
        return
    inherited = {*_clients.values(), *_provisional.values()}
    _clients.clear()
    _provisional.clear()
    _process = _Process(getpid(), renumber())
    for parent_client in inherited:
        parent_client.after_fork()


config.on_configure.append(_check_late_settings)
atexit.register(_at_exit)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)
