# SPDX-License-Identifier: Apache-2.0
"""Does the work that only a leader does, and starts and stops that work when the leader changes.

The leader decides the order of the log. It queues the commands of all clients, and adds entries of its own: the time,
the ends of leases, a lower bound for fences, and the results of users' methods. `LeaderRole` owns that queue, and the
parts that fill and empty it:

    clients and followers --> Proposer ----+
    Timekeeper, ClassRunner, LeaderTasks --+--> queued --> RoundScheduler --> consensus

A replica becomes the leader in two steps. Once consensus has elected it, it may propose, and `on_elected` runs. Once it
has applied its own LEADS entry, its state has all entries of earlier leaders, and `start` runs. Only then may it answer
reads or end leases.

The invariant is that **nothing here outlasts a ballot**. Suppose that a leader has queued the end of a lease, is
replaced, and is elected again. The leader in between may have renewed that lease. So `stop` drops the whole queue. No
client's command is lost by that, since it is still pending at its client's replica (`clients/routing.py`).
"""

from collections.abc import Callable, Iterable

from dthreading.wire.messages import NOTICE, Call, QueryAnswer
from replicas.machine import log_commands
from replicas.machine.core import Effects
from replicas.migration.versions import CLOCK_FENCES_SINCE
from replicas.objects.fence_floors import clock_floor
from replicas.objects.machine_limits import Limits
from replicas.objects.user_object import UserObject
from replicas.replica.class_runner import ClassRunner
from replicas.replica.clients.call_logs import CallLogFolder, command_queue
from replicas.replica.clients.forwarding import IncomingStreams
from replicas.replica.clients.refusals import Refusals
from replicas.replica.clients.rounds import ClientLocations, RoundScheduler
from replicas.replica.context import ReplicaContext
from replicas.replica.leases.leader_tasks import LastHeard, LeaderTasks, PendingKeepalive, PendingRead
from replicas.replica.leases.revoked_sessions import RevokedSessions
from replicas.replica.output import WorkerRequest
from replicas.replica.peer_messages import Forward
from replicas.replica.proposer import Proposer, Timekeeper


class LeaderRole:
    """One replica's part as the leader. Every replica has this object, also while it follows.

    Args:
        context: the state that the replica's parts share.
        refusals: has the quotas, and refuses calls.
        answer_read: replies to a read that a class worker has run.
        namespace_term_ms: how long after its last session a run finishes, or a namespace is reset.
        get_hold_ms: how long a worker's get at an empty queue may be held back.
        call_log_files: the folder of the shared call logs, which only the embedded group has.

    """

    def __init__(
        self,
        context: ReplicaContext,
        refusals: Refusals,
        answer_read: Callable[[PendingRead, object], None],
        namespace_term_ms: int,
        get_hold_ms: int,
        call_log_files: CallLogFolder | None,
    ) -> None:
        self._context = context
        self._namespace_term_ms = namespace_term_ms
        self.queued, self.call_logs = command_queue(call_log_files, context.machine, context.clients, refusals.quotas)
        self.last_heard = LastHeard(context.machine)
        self.time = Timekeeper(context.clocks, self.queued.append)
        self.class_runner = ClassRunner(self._propose_results, self._send_to_worker, answer_read, refusals.quotas)
        self._revoked = RevokedSessions(context.clients, refusals, context.send)
        self.proposer = Proposer(context, self.queued, self.time, self.timed_runner, self._revoked)
        self.locations = ClientLocations(context.paxos, context.clients)
        self.rounds = RoundScheduler(context, self.queued, self.locations, get_hold_ms)
        self._streams = IncomingStreams()

    def on_elected(self) -> None:
        """Queues this replica's pending commands, now that it may propose.

        The entries of any shared call logs come first. Those calls have returned already, so no pending command may
        overtake them.
        """
        if self.call_logs is not None:
            self.call_logs.start_leading()
        self._raise_fences()
        self.proposer.enqueue(self._context.clients.pending)

    def start(self) -> None:
        """Takes over the leases and the clock, now that this replica's own LEADS entry is applied."""
        context = self._context
        machine, ballot = context.machine, context.paxos.ballot
        context.leadership = LeaderTasks(
            machine, ballot, self._namespace_term_ms, context.now_ms, self.last_heard, context.shell.marks_of
        )
        self.locations.start_leading(machine)
        self.time.start_leading(machine)

    def on_consensus_entry(self) -> None:
        """Begins the work that needs a certain machine version, after an entry that is no command.

        That entry may be this leader's own LEADS, or a configuration that upgrades the group.
        """
        context = self._context
        self._raise_fences()
        self.timed_runner().split_clocks(context.machine, context.clocks(), self.time.offset_us)
        self.timed_runner().start_leading(context.machine)

    def stop(self) -> None:
        """Drops all work of the former ballot. Unanswered reads become pending commands, and go through the log."""
        context = self._context
        self.queued.clear()
        self._revoked.waiting.clear()
        self.class_runner.leaders_floor = 0
        self.rounds.flush()
        self._streams.clear()
        self.time.stop_leading()
        self.locations.stop_leading()
        leadership, context.leadership = context.leadership, None
        if leadership is not None:
            for reading in (*leadership.take_all_reads(), *self.class_runner.stop_leading()):
                if context.clients.is_here(reading.connection):
                    context.clients.add(reading.body, reading.connection, reading.call)

    def tick(self, leadership: LeaderTasks, late_ms: int) -> None:
        """Ends the leases and runs that are overdue. `late_ms` is how long this process has just been paused."""
        context = self._context
        self.proposer.enqueue(leadership.expire_due(context.now_ms, late_ms, context.clients.is_connected))
        for session, text in leadership.living.notices:
            context.clients.send(session, QueryAnswer(NOTICE, text), context.output.to_clients)
        leadership.living.notices.clear()
        owners = context.machine.registry.owners
        if owners.finished and owners.has_overdue(self.time.now_us):
            self.time.propose()

    def on_forward(self, source: int, forward: Forward) -> None:
        """Queues the commands that a follower has forwarded, unless an earlier message of that follower is missing."""
        if not self._context.paxos.leads:
            return  # the follower forwards them again to the next leader
        if self._streams.try_accept(source, forward):
            if self.time.is_stale:
                self.time.propose(is_brief=True)
            self.proposer.enqueue(forward.bodies)
            self.rounds.to_inform.add(source)
            self.rounds.gathering.flush()
        elif missed := self._streams.gap(source, forward):
            self._context.output.send_now.append((source, missed))

    def order_read(self, body: bytes, call: Call, leadership: LeaderTasks) -> int:
        """Orders a read after all commands that are queued by now. Returns the slot that it has to wait for."""
        if leadership.grace.in_grace_period:
            self.queued.extend(leadership.expire_blockers((body,)))
        if self.call_logs is not None:
            self.call_logs.before_call(call)
        self.rounds.flush()  # the read waits for the queued commands, so they must not be held back
        return self._context.paxos.last_proposed + len(self.queued)

    def note_sessions(self, effects: Effects) -> Iterable[PendingKeepalive]:
        """Updates leases and locations after an entry that may concern sessions.

        Returns the keepalives that have waited for this entry, and may now be acknowledged.
        """
        context = self._context
        context.paxos.idle_until_ms = 0  # forces a full tick, in which `LastHeard` reads the clock
        self.last_heard.applied(effects)
        if context.leadership is None:
            return ()
        self.locations.on_applied(effects, context.machine)
        if effects.is_exit and context.shell.finishes_runs_at_exit:  # before `on_applied`, which forgets the session
            self.proposer.finish_runs(effects, context.leadership)
        return context.leadership.on_applied(effects, context.now_ms)

    def record_time(self) -> None:
        """On a leader, proposes a `Time` entry if any alarm is set, so that the next leader can go on from it."""
        if self._context.leadership is not None:
            self.time.record(self._context.machine.clock)

    def _raise_fences(self) -> None:
        """Proposes a new lower bound for fences, once in each leadership, and as soon as the group can apply it.

        The bound comes from the clock, so fences keep rising even if the data was set back to an older copy. A group's
        only replica holds the command back until it has upgraded, so the bound precedes its first grant too.
        """
        context = self._context
        if not context.shell.raises_fences or self.class_runner.leaders_floor:
            return
        version = Limits.from_settings(context.paxos.configuration.settings).machine_version
        upgrades_first = context.upgrading.holds_back and context.upgrading.is_alone(context.machine)
        if version >= CLOCK_FENCES_SINCE or upgrades_first:
            floor = self.class_runner.leaders_floor = clock_floor(context.clocks().wall_us / 1_000_000)
            self.queued.append(log_commands.codec.encode(log_commands.RaiseFences(floor)))

    def timed_runner(self) -> ClassRunner:
        """Updates the clock of the `ClassRunner`, and returns the runner. Use this wherever a method may run."""
        context = self._context
        self.class_runner.set_clock(context.now_ms, context.clocks(), context.machine.now_ms)
        return self.class_runner

    def tick_classes(self) -> None:
        """Runs the timers of users' objects."""
        if self.class_runner.has_objects:
            self.timed_runner().tick()
            if self.class_runner.alarms.due:
                self._record_class_clock()

    def load_object(self, obj: UserObject) -> None:
        """Has a class worker load a user's object."""
        self.timed_runner().load(obj)

    def _propose_results(self, body: bytes) -> None:
        self._record_class_clock()
        self.queued.append(body)

    def _record_class_clock(self) -> None:
        runner = self.class_runner
        if runner.steady_ahead_us is not None:
            self.time.record_for_classes(runner.steady_ahead_us, runner.wall_lead_ms)

    def _send_to_worker(self, worker: int, request: WorkerRequest) -> None:
        self._context.output.to_workers.append((worker, request))
