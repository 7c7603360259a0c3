# SPDX-License-Identifier: Apache-2.0
"""Asks a group for its status from one of its hosts, and waits until that is as required."""

import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from dthreading.wire.admin.status import ReplicaStatus
from replicas.installing.remote.hosts import Hosts, in_parallel
from replicas.installing.remote.remote_host import RemoteHost
from replicas.installing.remote.remote_shell import json_in
from replicas.installing.steps import StepFailed

__all__ = ["GroupMonitor", "GroupStatus"]

TIMEOUT_S: Final = 180.0
"""How long replicas that run may take to answer, to find each other and to catch up: a large state is read slowly."""

ELECTION_S: Final = 30.0
"""How long members that are a majority may take to agree on a leader: several rounds of a long timeout."""

POLL_S: Final = 0.5

CAUGHT_UP_LAG_ENTRIES: Final = 5000
"""A replica that lags by no more entries counts as caught up: replicas are never asked at the same moment."""

EXIT_LOG_LINES: Final = 5
"""How many lines of its log are shown when a replica has exited."""


class GroupStatus(NamedTuple):
    """The result of one `dthreading status`."""

    answers: dict[str, ReplicaStatus]
    """The statuses of the replicas that answered, by address."""
    problems: list[str]
    """What `dthreading status` finds wrong with the group."""

    @property
    def members(self) -> dict[str, int]:
        """The members' ids by address; empty while there is no group."""
        formed = [answer for answer in self.answers.values() if answer.get("member") and answer["cluster"]]
        if not formed:
            return {}
        latest = max(formed, key=lambda answer: answer["epoch"])
        return dict(zip(latest["servers"], latest["ids"], strict=True))

    @property
    def serving(self) -> set[str]:
        """The members that have a leader, have caught up, and store new entries."""
        return {address for address, answer in self._member_answers().items() if _serves(answer)}

    def is_electing(self, running: set[str]) -> bool:
        """Whether a majority of the members runs, but has yet to agree on a leader that answers.

        `running` has the addresses of the replicas whose processes run, even if they have not answered.
        """
        members = self.members
        voters = [answer for answer in self._member_answers().values() if answer["cluster"]]
        unanswered = (running & members.keys()) - self.answers.keys()
        majority_runs = len(voters) + len(unanswered) > len(members) // 2
        if not majority_runs:
            return False
        if unanswered:  # these members may still be starting
            return True
        voter_ids = {voter["replica"] for voter in voters}
        return any(voter["leader"] not in voter_ids for voter in voters)

    def is_healthy(self, addresses: list[str]) -> bool:
        """Whether the members at these addresses all serve, reach each other, and agree on the membership."""
        if not self.serving.issuperset(addresses):
            return False
        for member in addresses:
            answer = self.answers[member]
            if set(answer["servers"]) != self.members.keys():
                return False
            unreachable = [address for _, address in answer.get("silent", ())]
            if any(address in addresses for address in unreachable):
                return False
        return True

    def _member_answers(self) -> dict[str, ReplicaStatus]:
        """The answers that come from members. Ids are compared, since a successor may have a member's address."""
        ids = self.members
        return {address: answer for address, answer in self.answers.items() if answer["replica"] == ids.get(address)}


class GroupMonitor:
    """Polls the replicas of `hosts`. Raises StepFailed if it cannot, or if a wait times out."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts

    def unanswered_hosts(self, status: GroupStatus) -> list[RemoteHost]:
        """Returns the hosts whose replicas run, but have not answered."""
        return [host for host in self._hosts.running if host.address not in status.answers]

    def fetch_status(self, addresses: Iterable[str]) -> GroupStatus:
        """Asks the replicas at those addresses for their status."""
        if not self._hosts.running:
            return GroupStatus(answers={}, problems=[])
        reply = self._hosts.query_host.run_dthreading("status", "--json", "--servers", ",".join(addresses))
        report = json_in(reply.output)
        if report is None:
            raise StepFailed(f"{self._hosts.query_host.name} cannot ask the group: {reply.text}")
        answers = {answer["address"]: answer for answer in report["replicas"] if "error" not in answer}
        return GroupStatus(answers, problems=report["worries"])

    def status_after_election(self) -> GroupStatus:
        """Returns the first status in which no election is under way, or else the last one."""
        running = {host.address for host in self._hosts.running}
        for status in self._poll_status(self._hosts.addresses, ELECTION_S):
            if not status.is_electing(running):
                break
        return status

    def wait_until_healthy(self, members: list[str]) -> GroupStatus:
        """Polls until the replicas at the addresses `members` serve, and agree on the membership."""
        return self.wait_until(members, lambda status: status.is_healthy(members), self._hosts.at(members))

    def wait_until(
        self, addresses: list[str], condition: Callable[[GroupStatus], bool], needed: list[RemoteHost]
    ) -> GroupStatus:
        """Polls until the condition holds. Fails at once if one of the `needed` replicas has exited."""
        for status in self._poll_status(addresses, TIMEOUT_S):
            if condition(status):
                return status
            in_parallel(RemoteHost.refresh, self.unanswered_hosts(status))  # finds out whether they have exited
            for host in needed:
                _check_running(host)
        raise StepFailed("\n".join([f"the group is not healthy after {TIMEOUT_S:.0f} s; see `logs`", *status.problems]))

    def _poll_status(self, addresses: list[str], timeout_s: float) -> Iterator[GroupStatus]:
        """Polls those addresses until the time is up; at least once."""
        deadline = time.monotonic() + timeout_s
        yield self.fetch_status(addresses)
        while time.monotonic() < deadline:
            time.sleep(POLL_S)
            yield self.fetch_status(addresses)


def _serves(answer: ReplicaStatus) -> bool:
    return bool(answer["leader"]) and answer["behind"] <= CAUGHT_UP_LAG_ENTRIES and not answer.get("cannot_store")


def _check_running(host: RemoteHost) -> None:
    """Raises StepFailed unless the host's replica ran at its last `refresh`."""
    if host.error:
        raise StepFailed(f"{host.name}: {host.error}")
    if not host.facts.is_running:
        raise StepFailed(f"the replica of {host.name} has ended:\n{host.read_log(EXIT_LOG_LINES)}")
