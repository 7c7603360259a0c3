# SPDX-License-Identifier: Apache-2.0
"""Holds the state of an election: when a replica starts one, which votes it has, and what it must propose if it wins.

`Candidacy` counts the votes, and `ElectionTimer` keeps the time. Neither sends anything; `core.py` does that. A
replica's *floor* is the last slot up to which it knows all entries to be chosen.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import chain
from typing import NamedTuple

from replicas.paxos.consensus import Timing
from replicas.paxos.log import Acceptor
from replicas.paxos.messages import Promise
from replicas.paxos.values import (
    CANDIDATE_SYNCS,
    Ballot,
    Configuration,
    Entry,
    EntryKind,
    HistoriesDiffer,
    decode_ballot,
)


class VoterFloor(NamedTuple):
    """A member, and the floor that it has reported."""

    voter: int
    floor: int


@dataclass(slots=True)
class _Vote:
    """The pages of one acceptor's promise that have arrived so far. They are requested in order."""

    next_slot: int  # where its next page must begin
    done: bool = False  # whether its last page has arrived
    floor: int = 0
    doubtful: set[int] = field(default_factory=set)  # the slots that its disk may have lost


class Candidacy:
    """One attempt of this replica to lead, under `ballot`, in the configuration that is in force at its floor.

    A candidacy starts as a pre-vote, which changes no state anywhere, and goes on to phase 1 under its own ballot. For
    each slot it takes the value that was accepted under the highest ballot. If any value was chosen in that slot, it is
    this one, since every later leader has proposed it again.
    """

    def __init__(
        self,
        *,
        replica: int,
        ballot: Ballot,
        configuration: Configuration,
        from_slot: int,
        preparing: bool,
        transfer: bool = False,
    ) -> None:
        self.ballot = ballot
        self.configuration = configuration
        self.from_slot = from_slot
        """The first slot about which acceptors are asked."""
        self.preparing = preparing
        """False during the pre-vote, and True in phase 1 proper."""
        self.transfer = transfer
        """Whether the leader has asked this replica to take over."""
        self.is_outbid = False
        """Whether a member has reported a promise above `ballot`. Other refusals may answer an earlier request."""
        self._replica = replica
        self._pre_votes: dict[int, int] = {}  # voter -> its floor
        self._votes = {member: _Vote(from_slot) for member in configuration.ids if member != replica}
        self._best: dict[int, Entry] = {}  # slot -> the entry with the highest ballot so far

    # --- the pre-vote

    def add_pre_vote(self, voter: int, floor: int) -> None:
        """Records that `voter` would promise, and knows the slots up to `floor` to be chosen."""
        if voter in self.configuration.ids:
            self._pre_votes[voter] = floor

    @property
    def has_won_pre_vote(self) -> bool:
        """Whether a quorum, counting this replica, would promise."""
        return len(self._pre_votes.keys() | {self._replica}) >= self.configuration.quorum

    # --- the promises

    def add_promise(self, voter: int, message: Promise) -> int | None:
        """Records one page of a promise. Returns the first slot of the next page, if there is one to ask for."""
        vote = self._votes.get(voter)
        if vote is None or vote.done or message.from_slot != vote.next_slot:
            return None  # not a member, or a duplicate page
        for entry in message.entries:
            self._keep_best(entry)
        vote.floor = message.chosen
        vote.doubtful.update(message.unknown)
        vote.next_slot = message.next_slot
        vote.done = message.next_slot == 0
        return None if vote.done else vote.next_slot

    def _keep_best(self, entry: Entry) -> None:
        """Keeps `entry` as the value of its slot, unless one with a higher ballot was seen."""
        best = self._best.get(entry.slot)
        if best is None or entry.ballot > best.ballot:
            self._best[entry.slot] = entry
        elif entry.ballot == best.ballot:
            if entry.kind != best.kind:
                raise HistoriesDiffer(f"slot {entry.slot} has two kinds under {entry.ballot}")
            if entry.value != best.value:
                raise HistoriesDiffer(f"slot {entry.slot} has two values under {entry.ballot}")

    def unanswered(self) -> list[tuple[int, int]]:
        """The members that have not answered in full, each with the slot to ask it from."""
        if self.preparing:
            return [(member, vote.next_slot) for member, vote in self._votes.items() if not vote.done]
        return [(member, self.from_slot) for member in self._votes if member not in self._pre_votes]

    def voter_ahead_of(self, own_floor: int) -> VoterFloor | None:
        """Returns the voter with the highest floor, if that is above `own_floor`.

        The candidate must fetch the chosen entries up to that floor before it goes on.
        """
        if self.preparing:
            floors = [VoterFloor(member, vote.floor) for member, vote in self._votes.items() if vote.done]
        else:
            floors = [VoterFloor(member, floor) for member, floor in self._pre_votes.items()]
        ahead = [voter for voter in floors if voter.floor > own_floor]
        return max(ahead, key=lambda voter: voter.floor, default=None)

    def waits_for_disks(self, acceptor: Acceptor) -> bool:
        """Whether phase 1 can still succeed, and needs this replica's disk or the promises of a quorum.

        That ends with the quorum, since the candidate may then have to fetch entries from a voter that has died.
        """
        if not self.preparing or self.is_outbid:
            return False
        promises = 1 + sum(vote.done for vote in self._votes.values())
        return not acceptor.idle or promises < self.configuration.quorum

    def is_complete(self, acceptor: Acceptor) -> bool:
        """Whether phase 1 is complete: a quorum has sent all pages of its promises.

        An acceptor does not count for a slot that its disk may have lost, so each such slot needs a quorum of the other
        acceptors. This replica's own promise counts once it is on its disk.
        """
        # For each acceptor that has promised in full, the slots that its disk may have lost.
        doubts = [vote.doubtful for vote in self._votes.values() if vote.done]
        if acceptor.promised_durably >= self.ballot:
            doubts.append(acceptor.doubtful)
        quorum = self.configuration.quorum
        doubters = Counter(chain.from_iterable(doubts))
        most_doubters = max((count for slot, count in doubters.items() if slot > acceptor.log.chosen), default=0)
        return len(doubts) - most_doubters >= quorum

    def recover_entries(self, acceptor: Acceptor, in_force: Ballot) -> list[Entry]:
        """Merges our own log with the promises, and returns the entries to propose again, from above the floor.

        Each slot gets the value that was accepted under the highest ballot, or a no-op if there is none.

        A value also becomes a no-op if it follows a LEADS entry of a higher ballot; `in_force` is the highest such
        ballot up to the floor. A leader proposes LEADS after everything that can have been chosen under lower ballots,
        so that value was never chosen. Nor may it be chosen now, since it may depend on an entry that is missing, as a
        client's call depends on its `Attach`. Zab calls this rule "primary order".
        """
        log = acceptor.log
        for entry in log.span(log.chosen + 1, log.last):
            self._keep_best(entry)
        entries = []
        last_leads = in_force
        for slot in range(log.chosen + 1, max(self._best, default=0) + 1):
            best = self._best.get(slot)
            if best is None or best.ballot < last_leads:
                entries.append(Entry(slot, self.ballot, int(EntryKind.NOOP), b""))
                continue
            entries.append(best._replace(ballot=self.ballot))
            if best.kind == EntryKind.LEADS:
                last_leads = max(last_leads, decode_ballot(best.value))
        return entries


class ElectionTimer:
    """Remembers which leader was heard and when, and decides when this replica starts an election.

    No election times out for a slow disk. A candidate keeps its ballot until a quorum has promised it, or a member
    reports a higher one. A replica whose promise is not durable yet neither stands nor grants a pre-vote. It then waits
    several times as long as that sync took, since the candidate may need further syncs. The wait is bounded, and ends
    when the replica hears a leader.

    `rng` returns a random number from 0 to 1.
    """

    __slots__ = (
        "_heard_ms",
        "_rng",
        "_timeout_ms",
        "_timing",
        "candidate_deadline_ms",
        "deadline_ms",
        "leader",
        "promising_since_ms",
    )

    def __init__(self, timing: Timing, rng: Callable[[], float], now_ms: int) -> None:
        self._timing = timing
        self._rng = rng
        self._heard_ms = now_ms
        self._timeout_ms = self.draw_timeout_ms()
        self.leader: int | None = None
        """The leader that was heard last, however long ago. None at the start, and after `forget_leader`."""
        # The first election comes early, since replicas that start together have no leader to wait for. If there is a
        # leader already, the pre-vote keeps this replica from disturbing it.
        self.deadline_ms = now_ms + int(timing.election_ms * rng())
        self.promising_since_ms: int | None = None
        """When this replica made its latest promise, or None if that is on its disk."""
        self.candidate_deadline_ms = now_ms
        """Until when the candidate that has this replica's promise may still be waiting for disks."""

    def draw_timeout_ms(self) -> int:
        """One to two election timeouts, at random, so that candidates rarely collide."""
        return self._timing.election_ms + int(self._timing.election_ms * self._rng())

    def heard(self, leader: int, now_ms: int) -> None:
        """Restarts the timer, since `leader` was heard under a ballot that is not below our promise."""
        self.leader = leader
        self._heard_ms = now_ms
        self.deadline_ms = now_ms + self._timeout_ms

    def forget_leader(self, now_ms: int) -> None:
        """Forgets the leader, and waits a new random timeout for the next one before starting an election."""
        self.leader = None
        self._timeout_ms = self.draw_timeout_ms()
        self.deadline_ms = now_ms + self._timeout_ms

    def promise_is_durable(self, now_ms: int) -> None:
        """Allows the candidate time for its further syncs, on the assumption that they take as long as this one.

        A sync counts with `disk_ms` at most, so that a disk which has hung does not delay the next election for long.
        """
        assert self.promising_since_ms is not None
        sync_ms = min(now_ms - self.promising_since_ms, self._timing.disk_ms)
        self.candidate_deadline_ms = now_ms + CANDIDATE_SYNCS * sync_ms
        self.promising_since_ms = None

    def live_leader(self, now_ms: int) -> int | None:
        """The leader, if it was heard within the election timeout."""
        if now_ms - self._heard_ms < self._timing.election_ms:
            return self.leader
        return None

    @property
    def idle_until_ms(self) -> int:
        """The earliest time at which the leader may time out or an election may start."""
        return min(self.deadline_ms, self._heard_ms + self._timing.election_ms)

    def discount_pause(self, late_ms: int, deadline_ms: int) -> None:
        """Discounts a pause of this process of `late_ms`, during which the leader's messages could not be read.

        No election starts before `deadline_ms`, which leaves time to read them.
        """
        self._heard_ms += late_ms
        self.deadline_ms = max(self.deadline_ms, deadline_ms)
