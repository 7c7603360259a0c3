# SPDX-License-Identifier: Apache-2.0
"""The only replica of the in-process group: it applies entries at once, without consensus, and logs the time.

`dthreading` may import `replicas` only inside functions, so that a client never loads that package.
"""

import importlib
import importlib.util
from collections.abc import Callable

from dthreading.testing.local.class_workers import PAUSE_MAX_S, LocalWorkers
from dthreading.testing.local.clients import CLUSTER
from dthreading.testing.local.clocks import Clock
from dthreading.wire.messages import Call
from dthreading.wire.versions import MACHINE_VERSION
lazy from replicas.machine.core import Machine
lazy from replicas.machine.effects import Effects
lazy from replicas.machine.log_commands import Define, Expire, Time, codec
lazy from replicas.objects.machine_limits import Limits
lazy from replicas.paxos.values import Ballot, Configuration, Entry, EntryKind, encode_ballot
lazy from replicas.replica.admin.operator_commands import plan_delete

__all__ = ["LocalLeader"]


def _check_server_package() -> None:
    """Raises ImportError if the name `replicas` leads to a module of the user's."""
    package = importlib.import_module("replicas")
    if not hasattr(package, "__path__") or importlib.util.find_spec("replicas.paxos") is None:
        raise ImportError(
            f"{package.__file__ or next(iter(package.__path__))} hides dthreading's package `replicas`, which"
            " testing.local needs: rename it, or move it into your own package"
        )


class LocalLeader:
    """Owns the state machine, and does what a leader does around each entry.

    Args:
        clock: the group's clock.
        deliver: called with the effects of each applied entry.

    """

    def __init__(self, clock: Clock, deliver: Callable[[Effects], None]) -> None:
        _check_server_package()
        # The newest machine version, as a real group has it once all members support it.
        newest = Limits(machine_version=MACHINE_VERSION).to_settings()
        self.machine = Machine(Configuration(CLUSTER, epoch=0, members=(), settings=newest))
        self._clock = clock
        self._deliver = deliver
        self._ballot = Ballot(round=1, replica=1)
        self.encoded_ballot = encode_ballot(self._ballot)
        """The content of the LEADS entry, with which the log must begin."""
        # These classes are kept, so that they need not be imported for each entry.
        self.entry_kinds = EntryKind
        self._entry_class = Entry
        self._workers = LocalWorkers(self.machine, clock.time, clock.now, self._apply_entry)

    # --- any thread

    def encode_expire(self, session: int) -> bytes | None:
        """Returns the command that ends a session because its lease has expired; None if there is no such session."""
        state = self.machine.sessions.get(session)
        if state is None:
            return None
        return codec.encode(Expire(session, state.epoch, *self._ballot))

    def encode_define(self, namespace: str, version: int, program: bytes, replaces: bool) -> bytes:
        """Returns the command that adds a user's class."""
        return codec.encode(Define(namespace, version, program, replaces))

    # --- the group's thread

    def apply(self, command: bytes, kind: int | None = None) -> None:
        """Applies a command. Before and after it, runs the alarms and the users' methods that are due.

        `kind` is the `EntryKind` of its log entry; None stands for COMMAND.
        """
        now_us = self._now_us()  # read first: once the command is answered, the caller may advance the clock
        self._fire_alarms(now_us)
        self._workers.run_until_idle()
        self._apply_entry(self._checked(command) if kind is None else command, kind)
        self._workers.run_until_idle()
        self._fire_alarms(now_us)

    def delete(self, namespace: str, name: str) -> bool:
        """Deletes an object and its failed items. Returns whether there was either."""
        commands = plan_delete(namespace, name, self.machine)
        has_failed_items = len(commands) > 1
        exists = self.machine.registry.find(namespace, name) is not None
        for command in commands:
            self.apply(codec.encode(command))
        return exists or has_failed_items

    def idle_timeout_s(self) -> float | None:
        """How long the group's thread may wait for work before it checks what is due; None if nothing will be."""
        due_us = self.machine.clock.alarms.earliest
        pause_s = self._workers.pause_s
        if due_us is None:
            return pause_s
        if pause_s is None:
            pause_s = PAUSE_MAX_S
        remaining_s = max(0.0, (due_us - self._now_us()) / 1_000_000)
        return min(remaining_s, pause_s)

    def _checked(self, command: bytes) -> bytes:
        """Returns the command that a replica would propose for this one."""
        if b"release" in command and isinstance(call := codec.decode(command), Call):  # the first test is a shortcut
            session = self.machine.sessions.get(call.session)
            if failing := self.machine.returned_permits.refusal_of(call, session, attaches={}):
                return codec.encode(failing)
        return command

    def _now_us(self) -> int:
        return int(self._clock.now() * 1_000_000)

    def _fire_alarms(self, now_us: int) -> None:
        """Logs the time, as a leader would, until no object has an alarm that is due."""
        alarms = self.machine.clock.alarms
        while alarms.earliest is not None and alarms.earliest <= now_us:
            self._log_time(now_us)

    def _log_time(self, now_us: int) -> None:
        # `boot` and `host` are the ids of the monotonic and the wall clock, of which this group has one each.
        entry = Time(
            now_us,
            boot=0,
            steady_us=now_us,
            host=1,
            wall_us=int(self._clock.time() * 1_000_000),
            round=self._ballot.round,
            replica=self._ballot.replica,
            is_leaders=True,
        )
        self._apply_entry(codec.encode(entry))

    def _apply_entry(self, command: bytes, kind: int | None = None) -> None:
        """Applies one log entry, by default a COMMAND, and passes its effects to the workers and to `deliver`."""
        if kind is None:
            kind = self.entry_kinds.COMMAND
        effects = self.machine.apply(self._entry_class(self.machine.applied + 1, self._ballot, kind, command))
        self._workers.applied(effects)
        self._deliver(effects)
