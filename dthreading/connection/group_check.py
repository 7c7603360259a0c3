# SPDX-License-Identifier: Apache-2.0
"""Whether all servers that were configured belong to one group. Where they don't, each program would have its locks
from whichever answered it first, and two would hold one.

A replica that is reached names the members of its group. A configured server that is none of them (it was replaced,
goes by another name, was started without `--cluster`, or is somebody else's) is asked which group it belongs to, before
the first session is opened. That is a round trip or two, and only where the list says something else than the group.

The same is asked before a process follows its group into one that was restored from it, of the former members too: a
copy that somebody has made of a group that lives must not draw its programs away.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from dthreading.connection import resolve
from dthreading.connection.admin_client import meet
from dthreading.connection.os_calls import run_beside
from dthreading.errors import DThreadingError, WrongGroup
from dthreading.wire.group_ids import descends

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading.config import Settings
    from dthreading.wire.messages import Welcome

__all__ = ["GroupCheck"]

ANSWER_S: Final = 1.0
"""How long a server may take to say whose it is. One that is gone says nothing, and must not keep us for long."""


class GroupCheck:
    """What the configured servers have said of their groups.

    Args:
        settings: the servers, and what proves who we are.
        wake: called from another thread when one has answered.

    """

    def __init__(self, settings: Settings, wake: Callable[[], None]) -> None:
        self._settings = settings
        self._wake = wake
        self._met: tuple[str, Welcome] | None = None
        """Who was reached last, if others were asked because of it."""
        self._asked: set[str] = set()
        self._answers: dict[str, Welcome | None] = {}
        """What each has said; None: nothing, or no word of ours."""
        self.until = 0.0
        """How long to wait for those that were asked."""

    @property
    def asks(self) -> bool:
        """Whether some have not answered yet."""
        return len(self._answers) < len(self._asked)

    def doubts(self, server: str, welcome: Welcome, known: tuple[str, ...], now: float) -> bool:
        """That server has said who is in its group. Whether there are others that must be asked first, among the
        configured servers and the members that were `known` so far.
        """
        members = set[object]().union(*map(_places, (server, *welcome.servers)))
        listed = (*self._settings.servers, *known)
        others = {other for other in listed if members.isdisjoint(_places(other))} - self._asked
        if not welcome.servers or not others:
            return False
        self._met = server, welcome
        self._answers[server] = welcome
        self._asked |= {server, *others}
        self.until = now + ANSWER_S
        for other in others:
            try:
                run_beside(self._ask, other, self._answers)
            except RuntimeError:  # too many threads
                self._ask(other, self._answers)
        return True

    def check(self) -> None:
        """Those that were asked have answered, or had their time.

        Raises:
            WrongGroup: one of them belongs to another group.

        """
        if self._met is None:
            return
        (server, ours), self._met = self._met, None
        for other in self._asked:
            theirs = self._answers.setdefault(other, None)
            if theirs is not None and _are_two(ours, theirs):
                self.forget()  # by the next try somebody may have mended it
                raise WrongGroup(
                    f"the list of servers names two groups, so no lock would be safe: {server} belongs to the group"
                    f" {ours.cluster}, and {other} to {theirs.cluster}. `dthreading status` shows who is in which"
                )

    def forget(self) -> None:
        """What was said counts no more: whoever is in doubt next is asked anew."""
        self._asked, self._answers = set(), {}

    def _ask(self, server: str, answers: dict[str, Welcome | None]) -> None:
        answer = None
        try:
            answer = meet(self._settings, server, ANSWER_S)
        except (OSError, DThreadingError):
            pass  # whatever is there, no program has its locks from it
        finally:
            answers[server] = answer
            self._wake()


def _are_two(one: Welcome, other: Welcome) -> bool:
    """Whether both may hand out locks: not while one is not formed, or was given up for the other and leads nobody."""
    if one.cluster == other.cluster or not one.cluster or not other.cluster:
        return False
    is_over = (descends(other.cluster, one.cluster) and not one.leader) or (
        descends(one.cluster, other.cluster) and not other.leader
    )
    return not is_over


def _places(server: str) -> set[object]:
    """Where it may be, as far as that is known without a look-up: `localhost` is one of two addresses."""
    host, _, port = server.rpartition(":")
    names = [f"{address}:{port}" for address in resolve.LOOPBACK] if host == "localhost" else [server]
    return {name if (endpoint := resolve.numeric(name)) is None else endpoint.address for name in names}
