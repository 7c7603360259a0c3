# SPDX-License-Identifier: Apache-2.0
"""Orders the log through a database, in the place of `Paxos` and behind the same interface. It does no I/O.

One row of the database holds the present *term* and its leader, and every write is conditional on that term. At each
heartbeat a follower reads a *view*: the new entries, and the leader's signs of life. If those cease, the follower takes
the next term, reads the log to its end, and leads.

The order of those steps matters. Suppose that the old leader was only slow. If the follower read the log first, the old
leader could still append an entry, and answer its client. Taking the term first makes that write fail. So the invariant
is that **only the holder of the present term appends, and only after it has read the whole log**. After a lost
connection a replica assumes nothing, and begins by reading.

After a failover the database may lack the end of the log, and a `Doubt` records that suspicion. The *last leader* has
every entry that was answered, and writes them back as a snapshot. Any other replica waits for that leader. If it does
not return, the replica starts over from its own state, with all sessions revoked. If commits did not wait for a
standby, it exits instead.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import msgpack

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
from replicas.postgres.consensus.requests import (
    NO_LEADER,
    Answer,
    Append,
    Confirm,
    ConnectionLost,
    DatabaseRequest,
    DatabaseView,
    Doubt,
    EntryBatch,
    Load,
    Read,
    Save,
    SnapshotTask,
    TakeTerm,
    Written,
    are_related,
    doubt_after_move,
)


class LeaderWatch:
    """Decides whether the leader is alive. A follower sees that leader only through the views that it reads.

    A *view* is the result of one poll of the database. The queries are meaningful only after `observe` has had one from
    the present connection. `rng` returns a random number from 0 to 1.
    """

    def __init__(self, timing: Timing, rng: Callable[[], float]) -> None:
        self._timing = timing
        self._rng = rng
        self._last_sign: tuple[int, int, int] | None = None  # None until the first view on the present connection
        self._leader_deadline_ms = 0  # when the leader counts as dead without a new sign of life
        self._reconnect_deadline_ms = 0  # by when the other replicas should have reconnected too
        self._views_without_leader = 0  # consecutive views that did not show the leader's connection

    def observe(self, view: DatabaseView, now_ms: int, latency_ms: int) -> None:
        """Records a view that the database took `latency_ms` to return."""
        sign = view.term, view.beat, view.last  # a live leader changes one of these at each heartbeat
        if sign != self._last_sign or view.busy:  # a leader whose statement is still running counts as alive
            # The timeout is randomized, and grows with the database's latency, which delays the leader too.
            timeout_ms = int(self._timing.election_ms * (1 + self._rng())) + 2 * latency_ms
            if self._last_sign is None:
                self._reconnect_deadline_ms = now_ms + timeout_ms
            self._last_sign = sign
            self._leader_deadline_ms = now_ms + timeout_ms
        if any(member.id == view.leader for member, _ in view.servers):
            self._views_without_leader = 0
        else:
            self._views_without_leader += 1

    def connection_lost(self) -> None:
        """Makes the next view start all timeouts again, since the other replicas may have been cut off too."""
        self._last_sign = None

    def is_alive(self, now_ms: int) -> bool:
        """Whether the leader of the last view is connected, and has not timed out."""
        return self._views_without_leader == 0 and now_ms < self._leader_deadline_ms

    @property
    def has_just_left(self) -> bool:
        """Whether the last view was the first without the leader's connection."""
        return self._views_without_leader == 1

    def all_could_reconnect(self, now_ms: int) -> bool:
        """Whether this replica has been connected for so long that the other live replicas are connected too."""
        return now_ms >= self._reconnect_deadline_ms


BATCH_BYTES: Final = 1024 * 1024
"""A batch takes no more commands at this size, since each of them waits until the whole batch is written."""

BATCH_ENTRIES: Final = 4096
"""The most entries in a batch, which is applied in one iteration."""

AWAITED_ELECTIONS: Final = 10
"""How many election timeouts the last leader is awaited if the log may have lost its end."""

LONGER_LOG_AWAITED_ELECTIONS: Final = AWAITED_ELECTIONS * 3 // 2
"""The longer wait of a replica that has no entries which the database lacks, since another replica may have some."""

NO_TERM: Final = 0

type _Proposal = tuple[int, bytes]
"""The kind and value of an entry, as `EntryBatch.entries` stores them."""


@dataclass(slots=True)
class _Write:
    """The contents of one write by the leader: an `Append` if there are proposals, and otherwise a `Confirm`."""

    proposals: list[_Proposal] = field(default_factory=list)
    command_bytes: int = 0
    tokens: list[object] = field(default_factory=list)
    """The arguments of the calls to `confirm` that came before the write was sent. Its success confirms them."""

    def fill_from(self, commands: deque[bytes]) -> int:
        """Moves commands into the batch until it is full, and returns their number."""
        proposals = self.proposals
        before = len(proposals)
        while commands and self.command_bytes < BATCH_BYTES and len(proposals) < BATCH_ENTRIES:
            command = commands.popleft()
            proposals.append((COMMAND, command))
            self.command_bytes += len(command)
        return len(proposals) - before


class DatabaseLog:
    """One replica's access to the log. It implements `Consensus`, whose members are documented in `Paxos`.

    The daemon drives it like `Paxos`, and after each iteration also handles `request` and `snapshot_task`.

    A replica passes through these states in order, and `_step_down` returns it to the first:

    1. It follows (`_follow`), until its `TakeTerm` succeeds.
    2. `_holds_term`: it reads the log to its end, and repairs it if necessary (`_prepare_to_lead`).
    3. `leads`: its first batch is being written (`_lead`).
    4. `ready`: it accepts proposals.

    At most one request is under way. `_issue_request` puts it in `request` until the daemon takes it, and in
    `_pending_request` until it is answered. A step that needs a particular request next sets `_planned_request`.

    Args:
        replica: an id that the database has given.
        address: where this replica listens.
        slot, chain, configuration, promised: of the snapshot that it starts from.
        raise_fence_floor: returns the given settings with a fence floor far above any fence that was ever granted.

    """

    has_peers = False
    leader_commit = 0  # replicas hear nothing from their leader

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
        self.chosen = slot
        self.known_chosen = slot
        self.chain = chain
        self.promised = promised
        """The highest ballot that this replica has seen, though the database may have lost it."""
        self.ballot = NO_BALLOT
        self.leader: int | None = None
        self.leads = False
        self.ready = False
        self.guides: tuple[int, ...] = ()
        self.idle_until_ms = 0
        self.is_log_full = False
        self.window_bytes_max = 0  # unused, since `BATCH_BYTES` is less than any window
        self.wake_ms = now_ms

        self.request: DatabaseRequest | None = None
        """The next request. The daemon takes it, sends it, and passes the answer to `on_answer`."""
        self.snapshot_task: SnapshotTask | None = None
        """The next snapshot task. The daemon takes it, carries it out, and calls `on_task_finished`."""
        self.wants_snapshot = False
        """Whether the daemon is to make the replica write a snapshot."""
        self.exit_reason = ""
        """Why this replica must exit; "" while it can go on. Once this is set, no more requests are made."""
        self.is_damaged = False
        """Whether `exit_reason` is due to a log that cannot be read after `chosen`: a restart would not help."""
        self.has_lost_commits = False
        """Whether `exit_reason` is due to `Doubt.UNREPLICATED`, which only an operator or the last leader can end."""

        self._address = address
        self._raise_fence_floor = raise_fence_floor
        self._timing = timing
        self._now_ms = now_ms
        self._requested_ms = now_ms  # when the last request was issued, to measure the latency
        self._output = Output()
        self._pending_request: DatabaseRequest | None = None  # the request whose answer is awaited
        self._planned_request: DatabaseRequest | None = None  # goes ahead of reads and writes
        self._read_due = True
        self._task_running = False  # from `_start_task` until `on_task_finished`
        self._own_snapshot_slot = slot  # of this replica's newest snapshot
        self._stored_snapshot_slot = slot  # of the database's snapshot
        self._pending_exit_reason = ""  # becomes `exit_reason` once the doubt is recorded
        self._was_disconnected = False  # a connection was lost, so the database may be another one

        self._term = NO_TERM  # the present term, if this replica has taken it
        self._was_last_leader = False  # this replica has led, and has seen no other leader since
        self._unanswered: EntryBatch | None = None  # the last batch sent, until it is known to be chosen
        # Invariant: both writes are empty unless this replica leads.
        self._next = _Write()  # is being collected
        self._in_flight = _Write()  # awaits the database's answer
        self._configuration_slot = 0  # the slot of the last configuration that was proposed
        self._successor: int | None = None  # the target of `hand_over`, which may be NO_LEADER

        self._watch = LeaderWatch(timing, rng)
        self._loss_suspected_ms: int | None = None  # since when the doubt has been LOSS or worse

    # --- state

    @property
    def role(self) -> Role:
        if self.replica not in self.configuration.ids:
            return Role.LEARNER
        if self.leads:
            return Role.LEADER
        return Role.FOLLOWER

    @property
    def follows(self) -> bool:
        return self.leader not in {None, self.replica}

    @property
    def last_proposed(self) -> int:
        if not self.leads:
            return 0
        return self.chosen + len(self._in_flight.proposals) + len(self._next.proposals)

    @property
    def changing(self) -> bool:
        return self._configuration_slot > self.chosen

    @property
    def hands_over(self) -> bool:
        """Whether `hand_over` has not reached the database yet."""
        return self._successor is not None

    @property
    def _holds_term(self) -> bool:
        """Whether this replica has taken the present term: it leads, or prepares to."""
        return self._term != NO_TERM

    def is_in_term(self, term: int) -> bool:
        """Whether this replica still holds a term that it has taken."""
        return self._term == term

    def entries_after(self, slot: int) -> list[Entry]:
        """Is never called: only learners and forwarded commands need it, and this kind of group has neither."""
        raise NotImplementedError

    def present(self) -> frozenset[int]:
        """Returns the members, if this replica leads. Every member is connected to the database."""
        if not self.leads:
            return frozenset()
        return frozenset(self.configuration.ids)

    def silent(self) -> frozenset[int]:
        return frozenset()

    def behind(self) -> dict[int, int]:
        return {}

    # --- calls from the replica

    def propose_all(self, values: deque[bytes]) -> int | None:
        if not self.ready or self.is_log_full:
            return None
        moved = self._next.fill_from(values)
        return self.last_proposed if moved else None

    def reconfigure(self, configuration: Configuration) -> int | None:
        if not self.ready or self.changing:
            return None
        return self._propose_configuration(configuration)

    def confirm(self, token: object) -> bool:
        if self.ready:
            self._next.tokens.append(token)
        return self.ready

    def hand_over(self, target: int | None = None) -> None:
        if self.leads and not self.hands_over:
            others = [member for member in self.configuration.ids if member != self.replica]
            # By default the newest member takes over, since it is the one that stays in a rolling upgrade.
            self._successor = target or max(others, default=NO_LEADER)

    def compact(self, slot: int, chain: int) -> None:
        del chain
        self._own_snapshot_slot = slot
        self.save_snapshot()
        if self._holds_term:  # `_prepare_to_lead` may be waiting for this snapshot
            self._read_due = True

    def save_snapshot(self) -> None:
        """Has the newest snapshot saved, if this replica leads and the database lacks it."""
        if self.ready and self._own_snapshot_slot > self._stored_snapshot_slot and not self._task_running:
            self._start_task(Save(self._term, Doubt.NONE))

    def installed(self, slot: int, configuration: Configuration, chain: int, promised: Ballot) -> None:
        assert not self.leads
        self._output.chosen = [entry for entry in self._output.chosen if entry.slot > slot]
        if slot > self.chosen:
            self.chosen = slot
            self._own_snapshot_slot = slot
            self.chain = chain
            self.configuration = configuration
            self.promised = max(self.promised, promised)
            self._was_last_leader = False
            self._unanswered = None
            self._read_due = True

    def on_task_finished(self) -> None:
        """Records that the snapshot task has ended, or was abandoned with its term. The next read shows its result."""
        self._task_running = False

    def step(self, source: int, message: PeerMessage) -> None:
        """Is never called: these replicas send each other no messages."""
        raise AssertionError(source, message)

    def inform(self, replica: int) -> None:
        """Does nothing: commands are not forwarded here."""

    def synced(self, batch: int) -> None:
        """Does nothing: there is no local disk."""

    def note_ballot_in_force(self, ballot: Ballot) -> None:
        """Does nothing: `promised` is at or above that ballot already."""

    # --- time and output

    def tick(self, now_ms: int) -> None:
        self._now_ms = now_ms
        if now_ms >= self.wake_ms:
            self._read_due = True
            self.wake_ms = now_ms + self._timing.heartbeat_ms
        self.idle_until_ms = self.wake_ms

    def set_time(self, now_ms: int) -> None:
        self._now_ms = now_ms

    @property
    def due(self) -> bool:
        if not self._output.is_empty:
            return True
        if self._pending_request is not None:
            return False
        has_write = self._next.proposals or self._next.tokens or self.hands_over
        return bool(self._planned_request or self._read_due or has_write)

    def take_chosen(self) -> list[Entry]:
        """Removes and returns only the chosen entries of the next output."""
        chosen, self._output.chosen = self._output.chosen, []
        return chosen

    def take(self) -> Output:
        if self._pending_request is None and not self.exit_reason:
            self._issue_request()
        output, self._output = self._output, Output()
        return output

    def _issue_request(self) -> None:
        """Sets `request` to the planned request, or else to a read that is due, or else to the leader's next write."""
        request, self._planned_request = self._planned_request, None
        if request is None and self._read_due and not self.hands_over:
            request = Read(self.chosen)
        elif request is None and self.leads:
            request = self._start_write()
        self._pending_request = request
        self.request = request
        self._requested_ms = self._now_ms

    def _start_write(self) -> DatabaseRequest | None:
        """Starts a leader's next write, and returns its request; None if there is nothing to write."""
        if self._next.proposals:
            if self._successor is not None:  # this batch is the last, even if more proposals arrive
                self._planned_request = self._hand_over_request(self._successor)
            return self._start_append()
        if self._successor is not None:
            return self._hand_over_request(self._successor)
        if self._next.tokens:
            self._in_flight, self._next = self._next, _Write()
            return Confirm(self._term)
        return None

    def _start_append(self) -> Append:
        """Puts the next batch in flight, with the tokens that it will confirm, and returns its request."""
        self._in_flight, self._next = self._next, _Write()
        entries = _entries(self.chosen + 1, self.ballot, self._in_flight.proposals)
        self._unanswered = EntryBatch(
            first=entries[0].slot,
            last=entries[-1].slot,
            chain=_chain(self.chain, entries),
            entries=msgpack.packb(self._in_flight.proposals),
        )
        return Append(self._term, self._unanswered, begins=not self.ready)

    def _hand_over_request(self, successor: int) -> TakeTerm:
        return TakeTerm(former=self._term, term=self._term + 1, leader=successor, doubt=Doubt.NONE)

    def _start_task(self, task: SnapshotTask) -> None:
        self.snapshot_task = task
        self._task_running = True

    # --- the database's answers

    def on_answer(self, answer: Answer) -> None:
        """Handles the database's answer to the pending request."""
        request, self._pending_request = self._pending_request, None
        match request, answer:
            case Append(batch=batch), Written(done=True):
                self._on_appended(batch)
            case Confirm(), Written(done=True):
                self._finish_write()
            case TakeTerm(term=term, leader=leader), Written(done=True):
                self._on_taken(term, leader)
            case Read(after=after), DatabaseView():
                if after == self.chosen:  # else a snapshot has come meanwhile
                    self._read_at_next_heartbeat()
                    self._on_found(answer)
            case _, Written(done=False):
                self._step_down()
            case _, ConnectionLost():
                self._step_down()
                self._read_due = not isinstance(request, Read)  # a failed read is retried only at the next heartbeat
                self._watch.connection_lost()
                self._loss_suspected_ms = None
                self._was_disconnected = True
            case _:
                raise AssertionError(request, answer)
        # `_report_divergence` plans one last request, whose answer is awaited before the exit.
        if self._pending_exit_reason and self._planned_request is None:
            self.exit_reason = self._pending_exit_reason

    def _on_appended(self, batch: EntryBatch) -> None:
        """Delivers a batch that the database has committed. A leader is ready after its first one."""
        if not self.leads:  # `_prepare_to_lead` has written an unanswered batch again
            self._read_due = True
            entries = verified_entries(batch, self.chosen, self.chain, self.ballot)
            if entries is not None:
                self._deliver(entries, batch.chain)
            return
        self._deliver(_entries(batch.first, self.ballot, self._in_flight.proposals), batch.chain)
        self.ready = True
        self._finish_write()
        if self._next.proposals:
            self._issue_request()  # the database writes the next batch while this one is applied

    def _finish_write(self) -> None:
        self._output.confirmed += self._in_flight.tokens
        self._in_flight = _Write()

    def _on_taken(self, term: int, leader: int) -> None:
        """Enters the term that our `TakeTerm` has started: for this replica, for a successor, or without a leader."""
        self._step_down()
        self.ballot = Ballot(term, leader)
        self.promised = self.ballot
        if leader == self.replica:
            self._term = term
        else:
            self.leader = None if leader == NO_LEADER else leader
            self._was_last_leader = False
            self._read_at_next_heartbeat()

    def _read_at_next_heartbeat(self) -> None:
        self._read_due = False
        self.wake_ms = self._now_ms + self._timing.heartbeat_ms

    def _step_down(self) -> None:
        """Gives up the term, drops all proposals, fails the pending confirmations, and goes back to reading."""
        self._term = NO_TERM
        self._configuration_slot = 0
        self.leads = False
        self.ready = False
        self.leader = None
        self._planned_request = None
        self._successor = None
        self._output.failed += self._in_flight.tokens + self._next.tokens
        self._next = _Write()
        self._in_flight = _Write()
        self._read_due = True

    def _on_found(self, view: DatabaseView) -> None:
        """Takes in a view, and acts on it as the leader, as the holder of a new term, or as a follower."""
        ours = self.configuration.cluster
        if not are_related(view.group, ours):
            self.exit_reason = f"the database holds another group now, {view.group}, and not {ours}"
            return
        if self._holds_term and self._must_give_up_term(view):
            self._step_down()
        # A restored backup names a leader of its time. Any term taken since would have recorded this location.
        is_restored_backup = view.term < self.promised.round and view.has_moved
        if view.leader != self.replica and not is_restored_backup:
            self._was_last_leader = False
            self._unanswered = None
        self.ballot = Ballot(view.term, view.leader)
        self.promised = max(self.promised, self.ballot)
        self.known_chosen = max(view.last, self.chosen)
        self._stored_snapshot_slot = view.snapshot
        if self.leads:
            self._update_members(view)
        elif self._holds_term:
            self._prepare_to_lead(view)
        else:
            self._follow(view)

    def _update_members(self, view: DatabaseView) -> None:
        """Proposes a new configuration if the connected replicas are no longer the members."""
        members = self._members(view)
        if members != self.configuration.members:
            self.reconfigure(self.configuration._replace(epoch=self.configuration.epoch + 1, members=members))

    def _must_give_up_term(self, view: DatabaseView) -> bool:
        """Whether the view shows another term, another mode of replication, or another end of a leader's log."""
        is_our_term = view.term == self._term and view.leader == self.replica
        # Only `TakeTerm` records whether commits wait for a standby, so a change of that setting needs a new term.
        has_other_mode = view.synchronous != view.waits
        has_other_end = self.leads and view.last != self.chosen
        return not is_our_term or has_other_mode or has_other_end

    # --- following

    def _follow(self, view: DatabaseView) -> None:
        """Acts on a view as a follower: catches up with a live leader, or considers taking the next term.

        Entries that the database shows may not have reached its standby, so no client may be answered from them. They
        are therefore applied only while another replica leads, when this one has no clients.
        """
        doubt = self._doubt(view)
        if doubt < Doubt.LOSS:
            self._loss_suspected_ms = None
        elif self._loss_suspected_ms is None:
            self._loss_suspected_ms = self._now_ms
        self._watch.observe(view, self._now_ms, latency_ms=self._now_ms - self._requested_ms)
        has_other_leader = self._watch.is_alive(self._now_ms) and view.leader != self.replica
        if has_other_leader and not self._was_last_leader:  # the last leader does not follow one of a restored backup
            self.leader = view.leader
            if view.last >= self.chosen:
                self._catch_up(view)
            elif self._has_suspected_loss_for(AWAITED_ELECTIONS) and view.doubt < Doubt.LOSS:
                # The log still lacks entries of ours, and no loss is recorded that would make the leader repair it.
                self._report_divergence(view)
            return
        self.leader = None
        if self._needs_operator(view, doubt):
            # The term is left as it is, so that the last leader can still come back and repair the log.
            if self._has_suspected_loss_for(LONGER_LOG_AWAITED_ELECTIONS):
                self._report_lost_commits()
        elif self._should_take_term(view, doubt):
            self._planned_request = TakeTerm(view.term, self.promised.round + 1, self.replica, doubt)

    def _needs_operator(self, view: DatabaseView, doubt: Doubt) -> bool:
        """Whether commits are likely to be lost, and this replica has none of them to write back."""
        return doubt is Doubt.UNREPLICATED and not self._was_last_leader and view.last >= self.chosen

    def _report_lost_commits(self) -> None:
        self.has_lost_commits = True
        self.exit_reason = (
            "an asynchronous standby has taken over, and the last leader is not running to write back the commits"
            " that the standby lacks"
        )

    def _has_suspected_loss_for(self, elections: int) -> bool:
        """Whether every view for that many election timeouts has suggested that the log has lost its end."""
        if self._loss_suspected_ms is None:
            return False
        return self._now_ms - self._loss_suspected_ms >= elections * self._timing.election_ms

    def _should_take_term(self, view: DatabaseView, doubt: Doubt) -> bool:
        """Whether this replica should take the next term now.

        After a loss, the replicas that can restore the most go first: the last leader; after a wait, those with more
        entries than the database; and after half as long again, the rest.
        """
        all_could_reconnect = self._watch.all_could_reconnect(self._now_ms)
        if doubt >= Doubt.LOSS and not self._was_last_leader:
            if view.last < self.chosen:
                return self._has_suspected_loss_for(AWAITED_ELECTIONS)
            if view.leader != NO_LEADER:
                return self._has_suspected_loss_for(LONGER_LOG_AWAITED_ELECTIONS)
            # With no leader to await and no entries to restore, the usual rules below apply.
        if doubt >= Doubt.LOSS and self._was_last_leader and view.has_moved:
            # A later leader's whole term may be lost. Only that leader can see this, so it goes first.
            return view.term < self.promised.round or all_could_reconnect
        if self._was_last_leader or view.leader in {NO_LEADER, self.replica}:
            return True
        # A leader that has only lost its connection is back by the next read, so its first absence is ignored.
        return not self._watch.has_just_left and all_could_reconnect

    def _doubt(self, view: DatabaseView) -> Doubt:
        """The more severe of the recorded doubt and the one that follows from the view."""
        doubt = max(view.doubt, doubt_after_move(view.recorded, view.here, was_synchronous=view.synchronous))
        if view.last < self.chosen:
            return max(doubt, Doubt.LOSS)
        return doubt

    def _catch_up(self, view: DatabaseView) -> bool:
        """Hands out the view's new entries, and arranges for the rest. Returns whether the log's end is reached."""
        for batch in view.batches:
            if batch.first > self.chosen + 1:  # a gap, which only the snapshot can fill
                break
            entries = verified_entries(batch, self.chosen, self.chain, self.ballot)
            if entries is None:
                self._report_divergence(view)
                return False
            self._deliver(entries, batch.chain)
        if view.last == self.chosen and view.chain == self.chain:
            return True
        if view.batches and view.batches[-1].last == self.chosen < view.last:  # more batches follow
            self._read_due = True
        elif view.snapshot <= self.chosen:  # neither the log nor the snapshot continues our entries
            self._report_divergence(view)
        elif not self._task_running:
            self._start_task(Load())
        return False

    def _deliver(self, entries: list[Entry], chain: int) -> None:
        """Outputs the entries as chosen. `chain` is the hash chain up to the last of them."""
        self.chosen = entries[-1].slot
        self.chain = chain
        self._unanswered = None
        self.known_chosen = max(self.known_chosen, self.chosen)
        self._output.chosen += entries
        for entry in entries:
            if entry.kind == EntryKind.CONFIGURATION:
                self.configuration = decode_configuration(entry.value)

    def _report_divergence(self, view: DatabaseView) -> None:
        """Handles a log in the database that differs from ours: records a loss there, and then sets `exit_reason`.

        The loss is recorded with a new term that has no leader, since the present leader cannot know what is missing.
        """
        # The database is still the same one, no other replica writes to it, and its snapshot cannot fill the gap.
        self.is_damaged = self._holds_term and not self._was_disconnected and view.snapshot <= self.chosen
        self._step_down()
        self._planned_request = TakeTerm(
            view.term, self.promised.round + 1, NO_LEADER, max(self._doubt(view), Doubt.LOSS)
        )
        self._pending_exit_reason = f"the database has lost or changed entries of the log near slot {self.chosen}"

    # --- from taking the term to leading

    def _prepare_to_lead(self, view: DatabaseView) -> None:
        """Takes the next step between taking the term and leading: reads the log to its end, repairs it, or leads.

        The commit of our `TakeTerm` has carried all earlier commits to the standby, so what it reads is safe to apply.
        """
        doubt = self._doubt(view)
        if not self._read_to_end(view):
            return
        if self._needs_operator(view, doubt):
            self._report_lost_commits()
        elif doubt in {Doubt.LOSS, Doubt.COPIED} and not self._was_last_leader:
            # Nobody has restored the log, so the group starts over from our state.
            self._save(doubt)
        elif view.last < self.chosen:
            # We write the lost entries back: as the last leader all of them, and otherwise those that we have read.
            self._save(Doubt.NONE)
        elif self._unanswered is not None:
            # Followers may have read this batch from a primary that has since failed, so it is written again.
            self._planned_request = Append(self._term, self._unanswered, begins=False)
        else:
            self._lead(view, doubt)

    def _read_to_end(self, view: DatabaseView) -> bool:
        """Continues reading the log, unless a snapshot task is running. Returns whether nothing is left to read."""
        if self._task_running:
            return False
        if view.last < self.chosen:
            return True
        return self._catch_up(view)

    def _save(self, doubt: Doubt) -> None:
        """Stores our whole state in the database. If our snapshot is older than that, first asks for a new one."""
        if self._own_snapshot_slot == self.chosen:
            self._start_task(Save(self._term, doubt))
        else:
            self.wants_snapshot = True

    def _lead(self, view: DatabaseView, doubt: Doubt) -> None:
        """Proposes a leader's first batch: its LEADS entry, and a configuration of the connected replicas."""
        self.leads = True
        self._was_last_leader = True
        self.leader = self.replica
        self._next.proposals = [(int(EntryKind.LEADS), encode_ballot(self.ballot))]
        cluster, epoch, _, settings = self.configuration
        if doubt != Doubt.NONE:
            settings = self._raise_fence_floor(settings)
        self._propose_configuration(Configuration(cluster, epoch + 1, self._members(view), settings))

    def _members(self, view: DatabaseView) -> tuple[Member, ...]:
        """Returns the replicas that are connected to the database, this one included, in the order of their ids."""
        others = [member for member, _ in view.servers if member.id != self.replica]
        return tuple(sorted([*others, Member(self.replica, self._address, incarnation=b"")]))

    def _propose_configuration(self, configuration: Configuration) -> int:
        assert configuration.epoch == self.configuration.epoch + 1
        self._next.proposals.append((int(EntryKind.CONFIGURATION), encode_configuration(configuration)))
        self._configuration_slot = self.last_proposed
        return self._configuration_slot


def verified_entries(batch: EntryBatch, slot: int, chain: int, ballot: Ballot) -> list[Entry] | None:
    """Decodes a batch. Returns None unless it is well formed, and continues a log that ends with `slot` and `chain`."""
    if batch.first != slot + 1:
        return None
    try:
        entries = _entries(batch.first, ballot, msgpack.unpackb(batch.entries))
        last_chain = _chain(chain, entries)
    except ValueError, TypeError:
        return None
    if (slot + len(entries), last_chain) == (batch.last, batch.chain):
        return entries
    return None


def _entries(first: int, ballot: Ballot, values: list[_Proposal]) -> list[Entry]:
    return [Entry(slot, ballot, kind, value) for slot, (kind, value) in enumerate(values, first)]


def _chain(chain: int, entries: list[Entry]) -> int:
    for entry in entries:
        chain = link(chain, entry)
    return chain
