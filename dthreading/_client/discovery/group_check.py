# SPDX-License-Identifier: Apache-2.0
"""Checks that all configured servers belong to one group.

Otherwise each program would take its locks from whichever server answered first, and two could hold the same lock.

The first replica that is reached names the members of its group. Any configured server that is not among them (it was
replaced, has another name, was started without `--cluster`, or is somebody else's) is asked for its group before the
first session is opened. That costs a round trip or two, and only if the configured list differs from the members.

The same check, which then includes the former members, runs before a process follows its group to one that was restored
from it: a copy of a live group must not draw that group's clients away.
"""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from dthreading._client.discovery import resolve
from dthreading._client.discovery.admin_client import fetch_welcome
from dthreading._client.settings.config import Settings
from dthreading._system.os_calls import run_in_thread
from dthreading.errors import DThreadingError, WrongGroup
from dthreading.wire.group_ids import descends
from dthreading.wire.messages import Welcome

__all__ = ["GroupCheck"]

ANSWER_S: Final = 1.0
"""How long a server may take to name its group. A dead one never answers, and must not delay us for long."""


class _FirstContact(NamedTuple):
    """The server whose `Welcome` has started a check, and with whose group the others are compared."""

    server: str
    welcome: Welcome


class GroupCheck:
    """Asks servers for their group, and compares the answers.

    Args:
        settings: the servers and the credentials.
        wake: called from another thread when a server has answered.

    """

    def __init__(self, settings: Settings, wake: Callable[[], None]) -> None:
        self._settings = settings
        self._wake = wake
        self._first: _FirstContact | None = None
        """None between checks."""
        self._asked: set[str] = set()
        """The servers asked since `forget`. They outlast a check, so that the dial after it does not start another."""
        self._answers: dict[str, Welcome | None] = {}
        """By server, for those of `_asked` that are no longer awaited. None: it did not answer, or is no replica."""
        self.until = 0.0
        """The deadline for the answers."""

    @property
    def is_waiting(self) -> bool:
        """Whether some servers have not answered yet."""
        return len(self._answers) < len(self._asked)

    def start(self, server: str, welcome: Welcome, former_members: tuple[str, ...], now: float) -> bool:
        """Begins to ask the configured servers and former members that the `welcome` of `server` does not list.

        Returns whether there are any. If so, call `finish` once `is_waiting` is false or the time `until` has come.
        """
        known = (*self._settings.servers, *former_members)
        others = _not_among(known, members=(server, *welcome.servers)) - self._asked
        if not welcome.servers:  # the replica has no list of members to compare with
            return False
        if not others:
            return False
        self._first = _FirstContact(server, welcome)
        self._answers[server] = welcome
        self._asked |= {server, *others}
        self.until = now + ANSWER_S
        for other in others:
            try:
                run_in_thread(self._ask, other, self._answers)
            except RuntimeError:  # too many threads
                self._ask(other, self._answers)
        return True

    def finish(self) -> None:
        """Ends the current check, if any, and compares the answers that have come. It does not wait for the others.

        Raises:
            WrongGroup: one of them belongs to another group.

        """
        if self._first is None:
            return
        server, ours = self._first
        self._first = None
        for other in self._asked:
            theirs = self._answers.setdefault(other, None)  # stops waiting for a late answer
            if theirs is not None and _are_rival_groups(ours, theirs):
                self.forget()  # an operator may correct the servers before the next attempt
                raise WrongGroup(
                    f"the list of servers names two groups, so no lock would be safe: {server} belongs to the group"
                    f" {ours.cluster}, and {other} to {theirs.cluster}. `dthreading status` shows who is in which"
                )

    def forget(self) -> None:
        """Discards the answers, so that the next check asks again."""
        self._asked = set()
        self._answers = {}  # a new one, since threads may still write to the old

    def _ask(self, server: str, answers: dict[str, Welcome | None]) -> None:
        """Records the server's `Welcome` in `answers`. It blocks, and normally runs in a thread of its own."""
        answer = None
        try:
            answer = fetch_welcome(self._settings, server, ANSWER_S)
        except OSError, DThreadingError:
            pass  # a server that is down, or rejects these credentials, grants no rival locks
        finally:
            answers[server] = answer
            self._wake()


def _are_rival_groups(one: Welcome, other: Welcome) -> bool:
    """Whether they come from two groups that may both grant locks. A group that is not formed yet has no id."""
    if one.cluster == other.cluster or not one.cluster or not other.cluster:
        return False
    return not (_is_replaced(one, by=other) or _is_replaced(other, by=one))


def _is_replaced(group: Welcome, *, by: Welcome) -> bool:
    """Whether `by` was restored from `group`, which has no leader and so grants nothing."""
    return descends(by.cluster, group.cluster) and not group.leader


def _not_among(servers: Iterable[str], *, members: Iterable[str]) -> set[str]:
    """The servers that share no address with any of the members."""
    member_addresses = {address for member in members for address in _addresses(member)}
    return {server for server in servers if member_addresses.isdisjoint(_addresses(server))}


def _addresses(server: str) -> set[resolve.SocketAddress]:
    """The addresses that `server` may have, without a DNS lookup: `localhost` stands for two."""
    host, _, port = server.rpartition(":")
    if host == "localhost":
        return {_address(f"{address}:{port}") for address in resolve.LOOPBACK}
    return {_address(server)}


def _address(server: str) -> resolve.SocketAddress:
    """The socket address of `server`, or its name if that needs a lookup."""
    endpoint = resolve.numeric(server)
    if endpoint is None:
        return server
    return endpoint.address
