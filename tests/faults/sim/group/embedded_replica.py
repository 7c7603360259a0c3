# SPDX-License-Identifier: Apache-2.0
"""The replica of the embedded group as a simulated host's program: the real `DeferredSync` writes its records."""

import math
from collections.abc import Callable
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, NoReturn
from unittest import mock

from replicas.daemon.disk import log_writer
from replicas.daemon.disk.data_directory import skip_lost_fences
from replicas.daemon.embedded.deferred_sync import DeferredSync
from replicas.replica.core import Replica
from tests.faults.sim.group.replica import GroupProgram

if TYPE_CHECKING:
    from replicas.replica.members.known_peers import Admission
    from replicas.replica.output import ReplicaOutput
    from replicas.storage import Storage, StorageFailed
    from tests.faults.sim.checkers import LogMonitor

__all__ = ["EmbeddedProgram"]

TICK_US: Final = 200_000
"""How often the log is synced in the background."""
JOB_US: Final = (100, 20_000)
"""How long the log's thread takes for a sync."""


class EmbeddedProgram(GroupProgram):
    """A group's only replica, which answers most calls without a sync."""

    after_output: Callable[[], None]
    """Called whenever all that the replica has applied may be known to its clients."""

    def __init__(self, watch: LogMonitor, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._watch = watch
        self.told_slot = 0
        """The last slot up to which it has sent all answers."""
        self._is_disk_slow = self._rng.random() < 0.5

    @property
    def holds_answers(self) -> bool:
        """Whether answers wait for a sync."""
        return bool(self._sync._held)

    def _set_up(self, storage: Storage) -> None:
        super()._set_up(storage)
        skip_lost_fences(storage)

    def _member(self, storage: Storage, admission: Admission, now_ms: int) -> Replica:
        core = super()._member(storage, admission, now_ms)
        self._watch.machine(self.replica, core.machine)
        host = self._watch.hosts[self.replica]

        def later(delay_us: int, job: Callable[[], object]) -> None:
            self._watch.kernel.at(delay_us, lambda: self.core is core and job())

        def in_loop(action: Callable[..., object], *arguments: object) -> None:
            host.do(lambda _: action(*arguments))

        def tick() -> None:
            in_loop(self._sync.tick)
            later(TICK_US, tick)

        loop: Any = SimpleNamespace(time=lambda: 0.0, call_soon_threadsafe=in_loop)
        thread = SimpleNamespace(submit=lambda job: later(self._rng.randint(*JOB_US), job))
        with mock.patch.object(log_writer, "JobThread", return_value=thread):
            self._sync = DeferredSync(storage, core, loop, host.turn_soon, storage.prepare, _fail)
        if self._is_disk_slow:
            self._sync._log.slow_until_s = math.inf
        later(TICK_US, tick)
        return core

    def handle(self, output: ReplicaOutput) -> None:
        assert isinstance(self.core, Replica)
        has_entries = bool(output.batch)
        self._sync.process(output)
        super().handle(output)
        if not self.holds_answers:
            self.told_slot = self.core.machine.applied
            if has_entries or output.to_clients:
                self.after_output()


def _fail(error: StorageFailed) -> NoReturn:
    raise error
