# SPDX-License-Identifier: Apache-2.0
"""Sends the requests of `dthreading members` to a group whose leader and members may change meanwhile.

A request states the desired result, so it is safe to repeat it, and to send it to one server after another.
"""

import contextlib
import time
from typing import Final, NamedTuple

from dthreading._client.discovery.advised_commands import with_group
from dthreading._client.settings.config import Settings
from dthreading.commands.failures import CommandFailed, CommandRefused
from dthreading.commands.printing import print_error
from dthreading.commands.queries import NoAnswer, ask_one, configured_servers
from dthreading.wire.admin.query_table import Repeat, row_of
from dthreading.wire.admin.requests import RequestAnswer
from dthreading.wire.admin.status import ReplicaStatus

__all__ = ["GroupClient"]

POLL_S: Final = 0.1
"""The interval of polling while the group works on a change."""

TIMEOUT_S: Final = 15.0
"""A change gives up after this long without an answer: enough for several elections, and to try every address."""

LIST_TIMEOUT_S: Final = 3.0
"""The timeout of `list`: long enough for an election."""


class _Unanswered(NamedTuple):
    """Why no server has answered for the group."""

    last_reason: str
    denials: list[str]
    """The errors of the servers that have denied access."""


class GroupClient:
    """Asks the configured servers, and those that their answers name.

    Args:
        settings: the servers and the credentials.
        is_change: whether the command changes the group. It then waits longer, and reports its progress.

    """

    def __init__(self, settings: Settings, *, is_change: bool) -> None:
        self._settings = settings
        self._servers = list(configured_servers(settings))
        self._is_change = is_change
        self._last_progress = ""
        """The message that was printed last, which polling must not repeat."""
        self._ticket: tuple[int, ...] | None = None  # that of the last answer

    def request(self, verb: str, *arguments: object) -> RequestAnswer:
        """Repeats the request until the group has done it. That may take any time, as long as the group answers."""
        while True:
            answer = self.request_once(verb, *arguments)
            if answer.get("done"):
                return answer
            self.pause(answer["say"])

    def request_once(self, verb: str, *arguments: object) -> RequestAnswer:
        """Returns the group's first answer, even if the request is not done yet.

        Raises:
            CommandRefused: the leader refuses it.
            CommandFailed: nobody answers.

        """
        timeout_s = TIMEOUT_S if self._is_change else LIST_TIMEOUT_S
        deadline = time.monotonic() + timeout_s
        while True:
            answer = self._ask_any(verb, arguments)
            if not isinstance(answer, _Unanswered):
                return answer
            self._check_can_retry(answer, deadline)
            time.sleep(POLL_S)

    def fetch_ticket(self) -> None:
        """Gets a ticket for the next request, which keeps a late copy of that from having an effect."""
        self.request("list")

    def fetch_status(self, address: str) -> ReplicaStatus:
        """Returns the status of the replica at that address, which need not be a member. May raise `NoAnswer`."""
        status: ReplicaStatus = ask_one(self._settings, address, "status")
        return status

    def fetch_id(self) -> str | None:
        """Returns the id of the group, from the first replica that knows it, if any does."""
        for server in self._servers:
            with contextlib.suppress(NoAnswer):
                if cluster := self.fetch_status(server)["cluster"]:
                    return cluster
        return None

    def pause(self, progress: str) -> None:
        """Sleeps until the next poll. For a change, first prints `progress` if that is new."""
        if self._is_change and progress != self._last_progress:
            self._last_progress = progress
            print_error(f"waiting: {progress}")
        time.sleep(POLL_S)

    def _ask_any(self, verb: str, arguments: tuple[object, ...]) -> RequestAnswer | _Unanswered:
        """Asks the servers in turn, until one answers for the group. Raises CommandRefused if that one refuses."""
        reason = ""
        denials = []
        if self._ticket is not None and row_of(f"members.{verb}").repeat is Repeat.WITH_TICKET:
            arguments = (*arguments, self._ticket)
        for server in list(self._servers):  # a copy, since answers may add servers for the next round
            try:
                answer: RequestAnswer = ask_one(self._settings, server, f"members.{verb}", *arguments)
            except NoAnswer as error:
                reason = f"{server}: {error.reason}"
                if error.is_denied:
                    denials.append(str(error))
                continue
            self._servers += [other for other in answer.get("servers", ()) if other not in self._servers]
            if "say" in answer:
                answer["say"] = with_group(answer["say"])
            for member in answer.get("members", ()):
                member["state"] = with_group(member["state"])
            if answer.get("refused"):
                raise CommandRefused(answer["say"])
            if not answer.get("elsewhere"):
                self._ticket = answer.get("ticket", self._ticket)
                return answer
            reason = f"{server}: {answer['say']}"
        return _Unanswered(reason, denials)

    def _check_can_retry(self, failure: _Unanswered, deadline: float) -> None:
        """Raises CommandFailed if all servers deny access, or the deadline has passed."""
        if len(failure.denials) == len(self._servers):
            raise CommandFailed(failure.denials[0])
        if time.monotonic() > deadline:
            why = failure.denials[0] if failure.denials else failure.last_reason
            raise CommandFailed(f"no replica could answer for the group ({why}); `dthreading status` says more")
