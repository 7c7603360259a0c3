# SPDX-License-Identifier: Apache-2.0
"""Applies the chosen entries to the machine, and tells this replica's clients and operators what they have done.

Every replica applies every entry, and computes the same replies. It sends only those whose clients are connected to it.
Most entries are *plain*: they have no effect but replies to calls. The others have opened or ended a session, for
example, or have changed the leader, and take a slower path.

A leader applies an entry as soon as it is chosen. A follower may *postpone* that, for two reasons:

- The leader is waiting for the follower's acknowledgement of newer entries, whereas only the follower's own clients
  wait for its state. So it acknowledges first, and applies in `catch_up`.
- A follower without clients waits until its next periodic tasks, since applying many entries in a row takes half the
  time.

The invariant is that **nobody sees that entries were postponed**. Suppose that a client connects to such a follower,
and resumes a session whose `Open` is still postponed. The follower would not know that session. So `apply` runs before
any message that may be a client's first, and nothing is postponed while a snapshot needs the state.
"""

from collections.abc import Callable, Sequence

from dthreading.wire.messages import ToClient
from replicas.machine.core import Effects
from replicas.objects.clock import SOON
from replicas.paxos.values import Entry
from replicas.replica.admin.operator_commands import OperatorCommands, log_line, notices_for_holder
from replicas.replica.admin.status import Losses
from replicas.replica.clients.forwarding import Forwarding
from replicas.replica.clients.held_commands import LateAnswers
from replicas.replica.clients.session_binder import SessionBinder
from replicas.replica.context import ReplicaContext
from replicas.replica.leader_role import LeaderRole
from replicas.replica.snapshots import SnapshotTaker


class EntryApplier:
    """Applies one replica's chosen entries, and adds their replies and log lines to its output.

    Args:
        context: the state that the replica's parts share.
        leader: has the class runner and the clock, which some entries concern.
        forwarding: learns which pending commands are applied.
        snapshots: counts the applied entries.
        binder: binds connections to the sessions that entries open and resume.
        commands: the operators' commands that wait for their entries.
        on_rare_entry: tells the replica's other parts about an entry that is not plain.

    """

    def __init__(
        self,
        context: ReplicaContext,
        leader: LeaderRole,
        forwarding: Forwarding,
        snapshots: SnapshotTaker,
        binder: SessionBinder,
        commands: OperatorCommands,
        on_rare_entry: Callable[[Entry, Effects], None],
    ) -> None:
        self._context = context
        self._leader = leader
        self._forwarding = forwarding
        self._snapshots = snapshots
        self._binder = binder
        self._commands = commands
        self._on_rare_entry = on_rare_entry
        self.chosen: list[Entry] = []
        """The entries that are chosen and not applied yet. The replica appends to this list."""
        self.may_postpone = False
        """Whether `chosen` may wait until the next periodic tasks. The replica clears this to end the wait."""
        self.late_answers = LateAnswers()
        self.losses = Losses()
        self.after_entry: list[Callable[[], None]] = []
        """Functions to call after each applied entry. Whoever adds one removes it again, but not from such a call."""
        self.failed_slot = 0
        """The slot whose entry has raised an exception, or 0. The shell then stops, and advises the operator."""

    def catch_up(self) -> bool:
        """Applies the postponed entries, unless they may wait longer. Returns whether it has applied any."""
        if self.may_postpone or not self.chosen:
            return False
        self.apply()
        self.may_postpone = self._context.clients.is_empty and not self._snapshots.busy
        return True

    def apply(self) -> None:
        """Applies all chosen entries to the machine, and sends the replies to those clients that are connected here."""
        entries, self.chosen = self.chosen, []
        context = self._context
        machine = context.machine
        clients = context.clients
        pending = clients.pending
        size = 0
        has_clients = not clients.is_empty
        for entry in entries:
            value = entry.value
            size += len(value)
            connection = call = None
            if pending and value in pending:  # the first test saves hashing a large value
                connection, call = self._forwarding.pop_applied(value, context.now_ms)
            try:
                effects = machine.apply(entry, call)
            except Exception:
                self.failed_slot = entry.slot
                raise
            for hook in self.after_entry:
                hook()
            if effects.news or effects.ran:
                self._pass_to_runner(effects)
            if not effects.is_plain:
                self._report(effects, connection)
                self._on_rare_entry(entry, effects)
            elif not has_clients:
                continue
            elif value == self._leader.rounds.releases.last and len(effects.replies) > 1:
                self._reply_to_release(effects.replies, connection)
            else:
                clients.route(effects.replies, connection, context.output.to_clients)
        self._snapshots.count_applied(size, len(entries), machine.elements)
        machine.elements = 0
        if context.leadership is not None and machine.clock.alarms.earliest == SOON:
            # An object has asked for the next `Time` entry, as for a new delay. The clock is read before the replies
            # leave, so that the delay begins within its call. Other alarms, such as those for an object's remaining
            # work, wait for `tick`, so that the sockets are read between the parts of that work.
            self._leader.time.check(machine.clock)

    def _pass_to_runner(self, effects: Effects) -> None:
        """Marks the calls in a `Ran` entry as applied, and tells a leader's `ClassRunner` what has changed."""
        context = self._context
        if effects.ran is not None:
            ran, _ = effects.ran
            for body in ran.calls:
                if body in context.clients.pending:
                    self._forwarding.pop_applied(body, context.now_ms)
        if context.leadership is not None:
            self._leader.timed_runner().on_applied(effects)

    def _reply_to_release(self, replies: Sequence[tuple[int, ToClient]], connection: int | None) -> None:
        """Sends the replies to a release that was answered early and has woken waiters.

        The release's own reply is the last, and no caller waits for it. If its client has other calls under way, that
        reply is held in `LateAnswers`, so that it can share a write with the next message.
        """
        context = self._context
        clients = context.clients
        session, answer = replies[-1]
        if connection is not None and (clients.link(connection).pending or context.machine.sessions[session].waits):
            self.late_answers.hold(connection, answer, context.now_ms)
            replies = replies[:-1]
        clients.route(replies, connection, context.output.to_clients)

    def _report(self, effects: Effects, connection: int | None) -> None:
        """Answers whoever waits here for an entry that is not plain.

        `connection` is the one that has sent the entry's command, or None if that was not at this replica.
        """
        context = self._context
        clients, machine, output = context.clients, context.machine, context.output
        self._binder.bind_opened(effects)
        output.faults += effects.faults
        output.notices += effects.data_warnings
        if effects.forced is not None:  # before the operator's answer
            clients.route(notices_for_holder(effects.forced, machine), connection, output.to_clients)
        output.to_clients += self._commands.applied(effects, machine)
        if connection is not None:
            self._binder.bind_resumed(connection, effects)
        clients.route(effects.warnings, connection, output.to_clients)  # first: a caller may exit at its reply
        clients.route(effects.replies, connection, output.to_clients)
        for session in effects.ended:
            clients.unbind_session(session)
        if machine.applied > context.shell.recovered_slot:  # an entry that is replayed at a start is not news
            self._announce(effects)
        if effects.is_adopted:
            self._binder.state_replaced()

    def _announce(self, effects: Effects) -> None:
        """Logs the entry's notices, and records its losses, which raise alerts."""
        context = self._context
        notices = context.output.notices
        notices += effects.notices
        if context.paxos.replica not in context.machine.roster.members:
            return  # a learner applies old entries, whose losses must not raise alerts again
        if effects.expired is not None:
            self.losses.note_expired(*effects.expired)
        if effects.forced is not None:
            text = log_line(effects.forced, context.machine)
            self.losses.note_forced(text, effects.forced.namespace)
            notices.append(text)
        if effects.requested is not None and effects.requested.replica != context.paxos.replica:
            notices.append(effects.requested.line)
