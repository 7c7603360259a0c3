# SPDX-License-Identifier: Apache-2.0
"""Checks that all configured servers belong to one group. Otherwise each program would take its locks from whichever
server answered first, and two could hold the same lock.

The first replica that is reached names the members of its group. Any configured server that is not among them (it was
replaced, has another name, was started without `--cluster`, or is somebody else's) is asked for its group before the
first session is opened. That costs a round trip or two, and only if the configured list differs from the members.

The same check, which then includes the former members, runs before a process follows its group to one that was restored
from it: a copy of a live group must not draw that group's clients away.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dthreading._client.discovery import resolve
from dthreading._client.discovery.admin_client import meet
from dthreading._client.settings.config import Settings
from dthreading._system.os_calls import run_in_thread
from dthreading.errors import DThreadingError, WrongGroup
from dthreading.wire.group_ids import descends
from dthreading.wire.messages import Welcome

__all__ = ["GroupCheck"]

ANSWER_S: Final = 1.0
"""How long a server may take to name its group. A dead one never answers, and must not delay us for long."""


class GroupCheck:
    """Asks servers for their group, and compares the answers.

    Args:
        settings: the servers and the credentials.
        wake: called from another thread when a server has answered.

    """

    def __init__(self, settings: Settings, wake: Callable[[], None]) -> None:
        self._settings = settings
        self._wake = wake
        self._first: tuple[str, Welcome] | None = None
        """The server whose `Welcome` started the current check."""
        self._asked: set[str] = set()
        self._answers: dict[str, Welcome | None] = {}
        """By server. None: it did not answer, or is no replica."""
        self.until = 0.0
        """The deadline for the answers."""

    @property
    def is_waiting(self) -> bool:
        """Whether some servers have not answered yet."""
        return len(self._answers) < len(self._asked)

    def start(self, server: str, welcome: Welcome, known: tuple[str, ...], now: float) -> bool:
        """Asks those configured servers and previously `known` members that `welcome` does not list. Returns whether
        there are any.
        """
        members = set[object]().union(*map(_addresses, (server, *welcome.servers)))
        listed = (*self._settings.servers, *known)
        others = {other for other in listed if members.isdisjoint(_addresses(other))} - self._asked
        if not welcome.servers or not others:
            return False
        self._first = server, welcome
        self._answers[server] = welcome
        self._asked |= {server, *others}
        self.until = now + ANSWER_S
        for other in others:
            try:
                run_in_thread(self._ask, other, self._answers)
            except RuntimeError:  # too many threads
                self._ask(other, self._answers)
        return True

    def check(self) -> None:
        """Compares the answers, once all have come or the deadline has passed.

        Raises:
            WrongGroup: one of them belongs to another group.

        """
        if self._first is None:
            return
        (server, ours), self._first = self._first, None
        for other in self._asked:
            theirs = self._answers.setdefault(other, None)
            if theirs is not None and _conflict(ours, theirs):
                self.forget()  # it may be corrected before the next try
                raise WrongGroup(
                    f"the list of servers names two groups, so no lock would be safe: {server} belongs to the group"
                    f" {ours.cluster}, and {other} to {theirs.cluster}. `dthreading status` shows who is in which"
                )

    def forget(self) -> None:
        """Discards the answers, so that the next check asks again."""
        self._asked, self._answers = set(), {}

    def _ask(self, server: str, answers: dict[str, Welcome | None]) -> None:
        answer = None
        try:
            answer = meet(self._settings, server, ANSWER_S)
        except (OSError, DThreadingError):
            pass  # no program gets its locks from it
        finally:
            answers[server] = answer
            self._wake()


def _conflict(one: Welcome, other: Welcome) -> bool:
    """Whether two groups may both grant locks: not if one is unformed, or was replaced by the other and has no
    leader.
    """
    if one.cluster == other.cluster or not one.cluster or not other.cluster:
        return False
    is_over = (descends(other.cluster, one.cluster) and not one.leader) or (
        descends(one.cluster, other.cluster) and not other.leader
    )
    return not is_over


def _addresses(server: str) -> set[object]:
    """The addresses that `server` may have, without a DNS lookup: `localhost` stands for two."""
    host, _, port = server.rpartition(":")
    names = [f"{address}:{port}" for address in resolve.LOOPBACK] if host == "localhost" else [server]
    return {name if (endpoint := resolve.numeric(name)) is None else endpoint.address for name in names}
