# SPDX-License-Identifier: Apache-2.0
"""Consensus by a database: orders the log in the place of `Paxos`. Sans-IO.

One row says whose term it is, and every write is conditional on that term. A follower reads once a heartbeat what is
new, and whether the leader lives. If not, it takes the next term, reads the log to its end, which is final from then
on, and leads. After a lost connection a replica assumes nothing, and begins by reading.

A promoted standby may lack the end of the log. The last leader knows all that was answered, and writes it back as a
snapshot. Any other replica waits for that leader, and failing that starts over from its own state, with all sessions
ended.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

import msgpack

from replicas.database.requests import (
    Answer,
    Append,
    Confirm,
    ConnectionLost,
    DatabaseRequest,
    Doubt,
    EntryBatch,
    Found,
    Load,
    Read,
    Save,
    SnapshotTask,
    Take,
    Written,
    are_related,
)
from replicas.paxos.consensus import Output, Role, Timing
from replicas.paxos.log import link
from replicas.paxos.messages import PeerMessage
from replicas.paxos.values import (
    COMMAND,
    NO_BALLOT,
    Ballot,
    Configuration,
    Entry,
    EntryKind,
    Member,
    decode_configuration,
    encode_ballot,
    encode_configuration,
)

__all__ = ["DatabaseLog"]

BATCH_BYTES: Final = 1024 * 1024
"""A batch is closed at this size: each of its commands waits for all of it."""

BATCH_ENTRIES: Final = 4096
"""The most entries in a batch, which is applied in one iteration."""

AWAITED_ELECTIONS: Final = 10
"""How many election timeouts the last leader is awaited if the log may have lost its end."""


class DatabaseLog:
    """One replica's part. The daemon drives it like `Paxos`, and after each iteration handles `request` and
    `snapshot_task`.

    Args:
        replica: an id that the database has given.
        address: where it listens.
        slot, chain, configuration, promised: of the snapshot that it starts from.
        raise_fence_floor: returns the given settings with a fence floor far above any fence that was ever granted.

    """

    has_peers = False

    def __init__(
        self,
        *,
        replica: int,
        address: str,
        slot: int,
        chain: int,
        configuration: Configuration,
        promised: Ballot,
        raise_fence_floor: Callable[[bytes], bytes],
        timing: Timing,
        rng: Callable[[], float],
        now_ms: int,
    ) -> None:
        self.replica = replica
        self.configuration = configuration
        self.chosen = self.told = slot
        self.chain = chain
        self.promised = promised
        """The highest ballot that it has heard of, though the database may have lost it."""
        self.ballot = NO_BALLOT
        self.leader: int | None = None
        self.leads = self.ready = False
        self.guides: tuple[int, ...] = ()
        self.idle_until_ms = 0

        self.request: DatabaseRequest | None = None
        """The next request. The daemon takes it, sends it, and passes the answer to `heard`."""
        self.snapshot_task: SnapshotTask | None = None
        """The next one. The daemon takes it, carries it out, and calls `finished`."""
        self.wants_snapshot = False
        """Whether the daemon is to make the replica write a snapshot."""
        self.outcome = ""
        """Why this replica has to be restarted. Once set, it asks nothing more."""
        self.is_damaged = False
        """With the outcome: the log cannot be read after `chosen`, and a restart would find the same."""

        self._address, self._raise_fence_floor, self._timing, self._rng = address, raise_fence_floor, timing, rng
        self._now_ms = self.wake_ms = self._asked_ms = now_ms
        self._output = Output()
        self._asked: DatabaseRequest | None = None
        self._planned: DatabaseRequest | None = None
        self._read_due = True
        self._task_running = False
        self._own_snapshot = self._stored_snapshot = slot  # slots of the newest snapshot here, and in the database
        self._pending_outcome = ""  # the outcome, until the doubt is recorded
        self._was_disconnected = False  # a connection was lost, so the database may be another one

        self._term = 0  # the term, while it is this replica's
        self._was_last_leader = False  # as far as it has seen, nobody has led since
        self._unanswered: EntryBatch | None = None  # the last batch sent, until it is known to be chosen
        self._next: list[tuple[int, bytes]] = []
        self._next_bytes = 0
        self._in_flight: list[tuple[int, bytes]] = []
        self._reconfiguration = 0  # the slot of the last configuration that was proposed
        self._tokens: list[object] = []
        self._tokens_in_flight: list[object] = []
        self._successor: int | None = None

        self._last_sign: tuple[int, ...] = ()  # the leader's last sign of life; () after a disconnect
        self._silent_ms = self._reconnected_ms = 0  # when the leader times out; when all can have reconnected
        self._missed = 0  # consecutive reads that did not find the leader's connection
        self._doubted_ms: int | None = None

    # --- state

    @property
    def role(self) -> Role:
        if self.replica not in self.configuration.ids:
            return Role.LEARNER
        return Role.LEADER if self.leads else Role.FOLLOWER

    @property
    def follows(self) -> bool:
        return self.leader not in {None, self.replica}

    @property
    def last_proposed(self) -> int:
        return self.chosen + len(self._in_flight) + len(self._next) if self.leads else 0

    @property
    def changing(self) -> bool:
        return self._reconfiguration > self.chosen

    @property
    def hands_over(self) -> bool:
        """Whether `hand_over` has not reached the database yet."""
        return self._successor is not None

    def entries_after(self, slot: int) -> list[Entry]:
        """Only needed before a learner is promoted, and this kind of group has no learners."""
        raise NotImplementedError

    def present(self) -> frozenset[int]:
        """Members are those that are connected to the database."""
        return frozenset(self.configuration.ids if self.leads else ())

    def silent(self) -> frozenset[int]:
        return frozenset()

    def behind(self) -> dict[int, int]:
        return {}

    # --- what the replica asks

    def propose_all(self, values: deque[bytes]) -> int | None:
        if not self.ready:
            return None
        batch, before = self._next, len(self._next)
        while values and self._next_bytes < BATCH_BYTES and len(batch) < BATCH_ENTRIES:
            value = values.popleft()
            batch.append((COMMAND, value))
            self._next_bytes += len(value)
        return self.last_proposed if len(batch) > before else None

    def reconfigure(self, configuration: Configuration) -> int | None:
        return self._configure(configuration) if self.ready and not self.changing else None

    def confirm(self, token: object) -> bool:
        if self.ready:
            self._tokens.append(token)
        return self.ready

    def hand_over(self, target: int | None = None) -> None:
        if self.leads and not self.hands_over:
            others = [member for member in self.configuration.ids if member != self.replica]
            self._successor = target or max(others, default=0)  # in an upgrade the youngest is the one that stays

    def compact(self, slot: int, chain: int) -> None:
        del chain
        self._own_snapshot = slot
        self.save_snapshot()
        self._read_due |= bool(self._term)

    def save_snapshot(self) -> None:
        """Has the newest snapshot saved, if this replica leads and the database lacks it."""
        if self.ready and self._own_snapshot > self._stored_snapshot and not self._task_running:
            self._start_task(Save(self._term, Doubt.NONE))

    def installed(self, slot: int, configuration: Configuration, chain: int, promised: Ballot) -> None:
        assert not self.leads
        self._output.chosen = [entry for entry in self._output.chosen if entry.slot > slot]
        if slot > self.chosen:
            self.chosen = self._own_snapshot = slot
            self.chain, self.configuration, self.promised = chain, configuration, max(self.promised, promised)
            self._was_last_leader, self._unanswered, self._read_due = False, None, True

    def finished(self) -> None:
        """The snapshot task has ended. The next read shows its result."""
        self._task_running = False

    def step(self, source: int, message: PeerMessage) -> None:
        raise AssertionError(source, message)

    def inform(self, replica: int) -> None:
        """Does nothing: commands are not forwarded here."""

    def synced(self, batch: int) -> None:
        """Does nothing: there is no local disk."""

    def note_ballot_in_force(self, ballot: Ballot) -> None:
        """Does nothing: `promised` is at or above that ballot already."""

    # --- time, and what goes out

    def tick(self, now_ms: int) -> None:
        self._now_ms = now_ms
        if now_ms >= self.wake_ms:
            self._read_due, self.wake_ms = True, now_ms + self._timing.heartbeat_ms
        self.idle_until_ms = self.wake_ms

    def set_time(self, now_ms: int) -> None:
        self._now_ms = now_ms

    @property
    def due(self) -> bool:
        has_work = self._planned or self._read_due or self._next or self._tokens or self.hands_over
        return bool(has_work and self._asked is None) or not self._output.is_empty

    def take(self) -> Output:
        if self._asked is None and not self.outcome:
            self._ask()
        output, self._output = self._output, Output()
        return output

    def _ask(self) -> None:
        request, self._planned = self._planned, None
        if request is None and self._read_due and not self.hands_over:
            request = Read(self.chosen)
        elif request is None and self.leads:
            request = self._write()
        self._asked = self.request = request
        self._asked_ms = self._now_ms

    def _write(self) -> DatabaseRequest | None:
        """A leader's next write. Any write confirms the tokens that were given before it is sent."""
        if self._next:
            self._in_flight, self._next, self._next_bytes = self._next, [], 0
            self._tokens_in_flight, self._tokens = self._tokens, []
            first = self.chosen + 1
            chain = _chain(self.chain, _entries(first, self.ballot, self._in_flight))
            self._unanswered = EntryBatch(
                first, self.chosen + len(self._in_flight), chain, msgpack.packb(self._in_flight)
            )
            append = Append(self._term, self._unanswered, begins=not self.ready)
            if self._successor is not None:
                self._planned = Take(self._term, self._term + 1, self._successor, Doubt.NONE)
            return append
        if self._successor is not None:
            return Take(self._term, self._term + 1, self._successor, Doubt.NONE)
        if self._tokens:
            self._tokens_in_flight, self._tokens = self._tokens, []
            return Confirm(self._term)
        return None

    def _start_task(self, task: SnapshotTask) -> None:
        self.snapshot_task, self._task_running = task, True

    # --- the database's answers

    def heard(self, answer: Answer) -> None:
        """The answer to the last request."""
        asked, self._asked = self._asked, None
        match asked, answer:
            case Append(batch=batch), Written(done=True):
                self._on_appended(batch)
            case Confirm(), Written(done=True):
                self._confirmed()
            case Take(term=term, leader=leader), Written(done=True):
                self._on_taken(term, leader)
            case Read(after=after), Found():
                if after == self.chosen:  # else a snapshot has come meanwhile
                    self._read_due, self.wake_ms = False, self._now_ms + self._timing.heartbeat_ms
                    self._on_found(answer)
            case _, Written(done=False):
                self._step_down()
            case _, ConnectionLost():
                self._step_down()
                self._read_due = not isinstance(asked, Read)  # at once, but not again and again
                self._last_sign, self._doubted_ms, self._was_disconnected = (), None, True
            case _:
                raise AssertionError(asked, answer)
        if self._pending_outcome and self._planned is None:
            self.outcome = self._pending_outcome

    def _on_appended(self, batch: EntryBatch) -> None:
        if not self.leads:
            self._read_due = True
            if batch.first == self.chosen + 1:
                self._choose(batch)
            return
        self._deliver(_entries(batch.first, self.ballot, self._in_flight), batch.chain)
        self._in_flight, self.ready = [], True
        self._confirmed()
        if self._next:
            self._ask()  # the database writes these while those are applied

    def _confirmed(self) -> None:
        self._output.confirmed += self._tokens_in_flight
        self._tokens_in_flight = []

    def _on_taken(self, term: int, leader: int) -> None:
        self._step_down()
        self.ballot = self.promised = Ballot(term, leader)
        if leader == self.replica:
            self._term = term
        else:
            self.leader, self._was_last_leader, self._read_due = leader or None, False, False
            self.wake_ms = self._now_ms + self._timing.heartbeat_ms

    def _step_down(self) -> None:
        self._term = self._next_bytes = self._reconfiguration = 0
        self.leads = self.ready = False
        self.leader = self._planned = self._successor = None
        self._output.failed += self._tokens_in_flight + self._tokens
        self._next, self._in_flight, self._tokens, self._tokens_in_flight = [], [], [], []
        self._read_due = True

    def _on_found(self, found: Found) -> None:
        ours = self.configuration.cluster
        if not are_related(found.group, ours):
            self.outcome = f"the database holds another group now, {found.group}, and not {ours}"
            return
        # Whether commits wait for a standby is noted with a term, so a change of that takes a new one.
        is_ours = (found.term, found.leader, found.synchronous) == (self._term, self.replica, found.waits)
        if self._term and (not is_ours or (self.leads and found.last != self.chosen)):
            self._step_down()
        # A restored backup names a leader of its time. Any term taken since would have recorded this location.
        is_past = found.term < self.promised.round and found.recorded != found.here
        if found.leader != self.replica and not is_past:
            self._was_last_leader, self._unanswered = False, None
        self.ballot = Ballot(found.term, found.leader)
        self.promised = max(self.promised, self.ballot)
        self.told, self._stored_snapshot = max(found.last, self.chosen), found.snapshot
        if self.leads:
            if (members := self._members(found)) != self.configuration.members:
                self.reconfigure(self.configuration._replace(epoch=self.configuration.epoch + 1, members=members))
        elif self._term:
            self._prepare_to_lead(found)
        else:
            self._follow(found)

    # --- following

    def _follow(self, found: Found) -> None:
        """Acts on a read as a follower. Entries are applied only while another replica leads, when no client is here to
        be answered: what the database shows may not have reached its standby.
        """
        now_ms, doubt = self._now_ms, self._doubt(found)
        if doubt < Doubt.LOSS:
            self._doubted_ms = None
        elif self._doubted_ms is None:
            self._doubted_ms = now_ms
        awaited_ms = AWAITED_ELECTIONS * self._timing.election_ms
        waited_ms = 0 if self._doubted_ms is None else now_ms - self._doubted_ms
        knows_more = found.last < self.chosen
        if self._leader_is_alive(found) and not self._was_last_leader:
            self.leader = found.leader
            if not knows_more:
                self._catch_up(found)
            elif waited_ms >= awaited_ms and found.doubt < Doubt.LOSS:
                self._report_divergence(found)
            return
        self.leader = None
        if doubt >= Doubt.LOSS and not self._was_last_leader and (found.leader or knows_more):
            # The last leader goes first, then the replicas that know more than the database.
            stands = waited_ms >= (awaited_ms if knows_more else awaited_ms * 3 // 2)
        elif doubt >= Doubt.LOSS and self._was_last_leader and found.recorded != found.here:
            # A later leader's whole term may be lost. Only that leader can see this, so it goes first.
            stands = found.term < self.promised.round or now_ms >= self._reconnected_ms
        else:
            # A leader that has only lost its connection is back by the next read.
            stands = (
                self._was_last_leader
                or found.leader in {0, self.replica}
                or (self._missed != 1 and now_ms >= self._reconnected_ms)
            )
        if stands:
            self._planned = Take(found.term, self.promised.round + 1, self.replica, doubt)

    def _leader_is_alive(self, found: Found) -> bool:
        """Whether another replica leads, and gives signs of life."""
        now_ms, sign = self._now_ms, (found.term, found.beat, found.last)
        if sign != self._last_sign or found.busy:
            # The leader's queries take as long as ours.
            patience_ms = int(self._timing.election_ms * (1 + self._rng())) + 2 * (now_ms - self._asked_ms)
            if not self._last_sign:
                self._reconnected_ms = now_ms + patience_ms
            self._last_sign, self._silent_ms = sign, now_ms + patience_ms
        is_connected = any(member.id == found.leader for member, _ in found.servers)
        self._missed = 0 if is_connected else self._missed + 1
        return is_connected and found.leader != self.replica and now_ms < self._silent_ms

    def _doubt(self, found: Found) -> Doubt:
        if found.here.system != found.recorded.system:
            return Doubt.COPIED
        has_moved = found.here.timeline != found.recorded.timeline
        if found.last < self.chosen or (has_moved and not found.synchronous):
            return max(found.doubt, Doubt.LOSS)
        return max(found.doubt, Doubt.MOVED if has_moved else Doubt.NONE)

    def _catch_up(self, found: Found) -> bool:
        """Takes the new entries. Returns whether the end of the log is reached."""
        for batch in found.batches:
            if batch.first > self.chosen + 1:
                break
            if batch.first <= self.chosen or not self._choose(batch):
                self._report_divergence(found)
                return False
        if found.last == self.chosen and found.chain == self.chain:
            return True
        if found.batches and found.batches[-1].last == self.chosen < found.last:
            self._read_due = True
        elif found.snapshot <= self.chosen:
            self._report_divergence(found)
        elif not self._task_running:
            self._start_task(Load())
        return False

    def _choose(self, batch: EntryBatch) -> bool:
        """Hands out a batch that was read, if its hash chain continues ours. Returns whether it did."""
        try:
            entries = _entries(batch.first, self.ballot, msgpack.unpackb(batch.entries))
            is_sound = (self.chosen + len(entries), _chain(self.chain, entries)) == (batch.last, batch.chain)
        except (ValueError, TypeError):
            return False
        if is_sound:
            self._deliver(entries, batch.chain)
        return is_sound

    def _deliver(self, entries: list[Entry], chain: int) -> None:
        self.chosen, self.chain, self._unanswered = entries[-1].slot, chain, None
        self.told = max(self.told, self.chosen)
        self._output.chosen += entries
        for entry in entries:
            if entry.kind == EntryKind.CONFIGURATION:
                self.configuration = decode_configuration(entry.value)

    def _report_divergence(self, found: Found) -> None:
        """Records a doubt and exits: the database's log differs from ours, and its leader cannot know what is lost."""
        self.is_damaged = bool(self._term) and not self._was_disconnected and found.snapshot <= self.chosen
        self._step_down()
        self._planned = Take(found.term, self.promised.round + 1, 0, max(self._doubt(found), Doubt.LOSS))
        self._pending_outcome = f"the database has lost or changed entries of the log near slot {self.chosen}"

    # --- from taking the term to leading

    def _prepare_to_lead(self, found: Found) -> None:
        """The term is ours, and its commit has carried all earlier ones to the standby."""
        doubt = self._doubt(found)
        if self._task_running or (found.last >= self.chosen and not self._catch_up(found)):
            return
        if doubt >= Doubt.LOSS and not self._was_last_leader:
            self._save(doubt)
        elif found.last < self.chosen:
            self._save(Doubt.NONE)
        elif self._unanswered is not None:
            # Others may have read it from a primary that has since failed.
            self._planned = Append(self._term, self._unanswered, begins=False)
        else:
            self._lead(found, doubt)

    def _save(self, doubt: Doubt) -> None:
        if self._own_snapshot == self.chosen:
            self._start_task(Save(self._term, doubt))
        else:
            self.wants_snapshot = True

    def _lead(self, found: Found, doubt: Doubt) -> None:
        self.leads = self._was_last_leader = True
        self.leader = self.replica
        self._next = [(int(EntryKind.LEADS), encode_ballot(self.ballot))]
        cluster, epoch, _, settings = self.configuration
        settings = self._raise_fence_floor(settings) if doubt else settings
        self._configure(Configuration(cluster, epoch + 1, self._members(found), settings))

    def _members(self, found: Found) -> tuple[Member, ...]:
        others = [member for member, _ in found.servers if member.id != self.replica]
        return tuple(sorted([*others, Member(self.replica, self._address, b"")]))

    def _configure(self, configuration: Configuration) -> int:
        assert configuration.epoch == self.configuration.epoch + 1
        self._next.append((int(EntryKind.CONFIGURATION), encode_configuration(configuration)))
        self._reconfiguration = self.last_proposed
        return self._reconfiguration


def _entries(first: int, ballot: Ballot, values: list[tuple[int, bytes]]) -> list[Entry]:
    return [Entry(slot, ballot, kind, value) for slot, (kind, value) in enumerate(values, first)]


def _chain(chain: int, entries: list[Entry]) -> int:
    for entry in entries:
        chain = link(chain, entry)
    return chain
