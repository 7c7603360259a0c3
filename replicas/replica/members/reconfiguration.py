# SPDX-License-Identifier: Apache-2.0
"""A leader's changes of members: promotes caught-up learners, and refuses what would lose the quorum.

A learner's request is in the log, so any leader continues it, whether or not the requester is still there. Changes are
made one at a time, each by one configuration entry, and only if the reachable members form a new quorum.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import Final

from dthreading.errors import ProtocolError
from replicas.machine.core import Machine
from replicas.machine.log_commands import Admit, Dismiss, codec
from replicas.machine.roster import Learner
from replicas.paxos.consensus import Consensus
from replicas.paxos.values import EntryKind, Member
from replicas.replica.peer_messages import Learning

__all__ = ["LearnerProgress", "Reconfiguration"]

NEAR_ENTRIES: Final = 4096
"""A learner that lacks no more than this (one page) votes at once: what is left is there within a few milliseconds."""

SILENT_MS: Final = 1500
"""A learner that was not heard for so long counts as absent: it is neither waited for nor promoted."""

ABSENT_MS: Final = 10_000
"""One that an operator has asked for was running a moment ago, and may only be restarting: it is awaited so long."""

PARTNER_MS: Final = 2000
"""How long a learner that joined on its own, and would make the group even, waits for another or for an operator."""

RATE_MS: Final = 500
"""Over at least so long a learner's pace is measured."""

YOUNG_MS: Final = 1000
"""A leader elected more recently may not have heard every live member yet, and refuses no change for that."""

MEMBERS_MAX: Final = 7
"""The most voting members. Beyond it every call waits for more replicas, and nothing is gained by that."""


class LearnerProgress:
    """What the leader has heard of one learner."""

    __slots__ = ("_from", "_from_ms", "heard_ms", "learning", "near_since_ms", "rate", "snapshot_rate")

    def __init__(self, learning: Learning, now_ms: int) -> None:
        self.learning = learning
        """Its last report."""
        self.heard_ms = now_ms
        self.near_since_ms: int | None = None
        self.rate = 0
        """Entries in a second, lately."""
        self.snapshot_rate = 0
        """Bytes of a snapshot, likewise."""
        self._from, self._from_ms = learning, now_ms

    def heard(self, learning: Learning, now_ms: int) -> None:
        """Records a report, and updates the rates."""
        self.learning = learning
        self.heard_ms = now_ms
        span_ms = now_ms - self._from_ms
        if span_ms >= RATE_MS:
            before, self._from, self._from_ms = self._from, learning, now_ms
            self.rate = max(0, (learning.applied - before.applied) * 1000 // span_ms)
            self.snapshot_rate = max(0, (learning.snapshot_bytes - before.snapshot_bytes) * 1000 // span_ms)

    def describe(self, chosen: int) -> str:
        """How far it is, for people: of how much, how fast, and how long it will take yet."""
        applied, here, total = self.learning
        if total and here >= total:
            return f"loads a snapshot of {total / 1e6:,.1f} MB"
        if here:
            left = _left(total - here, self.snapshot_rate)
            pace = f"{self.snapshot_rate / 1e6:,.1f} MB a second{left}"
            return f"fetches a snapshot: {here / 1e6:,.1f} of {total / 1e6:,.1f} MB, {pace}"
        missing = max(0, chosen - applied)
        if missing <= NEAR_ENTRIES:
            return f"has caught up with {applied:,} entries"
        left = _left(missing, self.rate)
        return f"catches up: {applied:,} of {chosen:,} entries, {self.rate:,} a second{left}"


def _left(missing: int, rate: int) -> str:
    return f", about {max(0, missing) // rate + 1:,} s left" if rate else ""


class Reconfiguration:
    """Changes of members during one leadership. All that outlasts it is in the log."""

    def __init__(self, paxos: Consensus, machine: Machine, now_ms: int) -> None:
        self._paxos = paxos
        self._machine = machine
        self._since_ms = now_ms
        self.learners: dict[int, LearnerProgress] = {}
        self._missed_ms: dict[int, int] = {}  # learner that was never heard -> since when it is looked for
        self.hindrance = ""
        """Why caught-up learners are not promoted; "" if nothing prevents it."""

    def heard(self, source: int, learning: Learning, now_ms: int) -> None:
        """Records a learner's report."""
        learner = self.learners.get(source)
        if learner is None:
            learner = self.learners[source] = LearnerProgress(learning, now_ms)
        else:
            learner.heard(learning, now_ms)
        is_near = not learning.snapshot_bytes and learning.applied + NEAR_ENTRIES >= self._paxos.chosen
        if not is_near:
            learner.near_since_ms = None
        elif learner.near_since_ms is None:
            learner.near_since_ms = now_ms

    def is_new_leader(self, now_ms: int) -> bool:
        """Whether this leader may not have heard every live replica yet."""
        return now_ms - self._since_ms < YOUNG_MS

    def is_here(self, replica: int, now_ms: int) -> bool:
        """Whether that learner is heard."""
        learner = self.learners.get(replica)
        return learner is not None and now_ms - learner.heard_ms < SILENT_MS

    # --- what comes next

    def promote(self, now_ms: int) -> None:
        """Makes caught-up learners members, unless there is a reason to wait."""
        learners = self._machine.roster.learners
        if not learners or self._paxos.changing:
            return
        near = [learner for learner in learners.values() if self.is_near(learner.id, now_ms)]
        new = self._with(near)
        if near and new.keys() == set(self._paxos.configuration.ids):
            self.hindrance = f"{MEMBERS_MAX} members are the most: remove one first"
            return
        self.hindrance = (self._reason_to_wait(near, now_ms) or self.refusal_reason(new, now_ms)) if near else ""
        if self.hindrance or not near or self._is_roster_changing():
            return
        if self._paxos.replica not in new and len(self._paxos.configuration.members) > 1:
            # The leader itself is being replaced: its successor makes the change.
            self._paxos.hand_over(next(iter(self.successors(new)), None))
        else:
            self.propose(new)

    def _is_roster_changing(self) -> bool:
        """Whether an entry that is not applied yet may dismiss a learner: that one exits, and must not become a
        member.
        """
        for entry in self._paxos.entries_after(self._machine.applied):
            with contextlib.suppress(ProtocolError):
                if entry.kind == EntryKind.COMMAND and type(codec.decode(entry.value)) in {Admit, Dismiss}:
                    return True
        return False

    def is_near(self, replica: int, now_ms: int) -> bool:
        """Whether that learner is heard, and could vote at once."""
        return self.is_here(replica, now_ms) and self.learners[replica].near_since_ms is not None

    def _reason_to_wait(self, near: list[Learner], now_ms: int) -> str:
        """Why to wait for another learner, or "". A group of four survives no more failures than one of three."""
        if len(self._with(near)) % 2 or all(learner.replaces in self._machine.roster.members for learner in near):
            return ""
        ids = {learner.id for learner in near}
        for other in self._machine.roster.learners.values():
            if other.id not in ids and (self.is_here(other.id, now_ms) or self._is_expected(other, now_ms)):
                return (
                    f"replica {other.id} at {other.address} is to come in with it, so that the number of members"
                    f" stays odd; `dthreading members remove {other.id}` takes that back"
                )
        if all(learner.asked for learner in near):
            return ""
        since_ms = max(self.learners[learner.id].near_since_ms or 0 for learner in near)
        if now_ms - since_ms < PARTNER_MS:
            return "the number of members would be even, so it waits a moment for one more"
        return ""

    def _is_expected(self, new_member: Learner, now_ms: int) -> bool:
        """Whether a silent learner is still awaited."""
        learner = self.learners.get(new_member.id)
        heard_ms = learner.heard_ms if learner is not None else self._missed_ms.setdefault(new_member.id, now_ms)
        return new_member.asked and now_ms - heard_ms < ABSENT_MS

    def _with(self, near: list[Learner]) -> dict[int, Member]:
        members = {member.id: member for member in self._paxos.configuration.members}
        taken: list[int] = []
        for learner in near:
            if learner.replaces in taken:
                continue  # two were admitted to replace one member: the first wins
            if learner.replaces not in members and len(members) >= MEMBERS_MAX:
                continue  # each was admitted while there was room for one
            if learner.replaces:
                taken.append(learner.replaces)
            members.pop(learner.replaces, None)
            members[learner.id] = Member(learner.id, learner.address, learner.incarnation)
        return members

    # --- carrying it out

    def without(self, replica: int) -> dict[int, Member]:
        """The present members without that one."""
        return {member.id: member for member in self._paxos.configuration.members if member.id != replica}

    def successors(self, new: Iterable[int]) -> list[int]:
        """The present followers that stay members, and so can take over."""
        return [member for member in sorted(self._paxos.present()) if member in new and member != self._paxos.replica]

    def refusal_reason(self, new: dict[int, Member], now_ms: int) -> str:
        """Why the group would not survive this change; "" when it would."""
        if not new:
            return "it is the only member: a group needs one"
        addresses = [member.address for member in new.values()]
        doubles = sorted({address for address in addresses if addresses.count(address) > 1})
        if doubles:
            return f"two members would listen at {doubles[0]}"
        present = self._paxos.present()
        absent = [member for member in new if member not in present and not self.is_near(member, now_ms)]
        quorum = len(new) // 2 + 1
        if len(new) - len(absent) >= quorum:
            return ""
        who = ", ".join(f"replica {member} at {new[member].address}" for member in absent)
        return (
            f"of the {len(new)} members that would be left, {quorum} must be up, and {who} cannot be reached or lags"
            " behind: the group would stand still"
        )

    def propose(self, new: dict[int, Member]) -> None:
        """Proposes these members, if consensus takes a change now; callers try again."""
        present = self._paxos.configuration
        members = tuple(new[replica] for replica in sorted(new))
        self._paxos.reconfigure(present._replace(epoch=present.epoch + 1, members=members))
