# SPDX-License-Identifier: Apache-2.0
"""One simulated machine: runs any sans-IO core (step, tick, take, synced) as the daemon's loop does.

The program defines the core, how its records are stored and what its other outputs mean. So the same host runs
consensus alone on a disk of records, or a whole replica on simulated sectors.
"""

import random
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from replicas.storage.files import StorageFailed
from tests.faults.sim.core.disk import PowerCut
from tests.faults.sim.core.kernel import Kernel
from tests.faults.sim.core.network import Network, evenly


class Program(Protocol):
    """What a host runs. It contains the disk, and so survives crashes."""

    def boot(self, now_ms: int) -> Any:
        """Return a new core, recovered from the disk."""

    def write(self, records: list[Any]) -> None:
        """Write records to the disk. A crash may still lose them."""

    def sync(self, batches: int) -> None:
        """Make the oldest `batches` writes durable."""

    def crash(self) -> None:
        """Lose power."""

    def end(self) -> None:
        """End the process. The operating system still has its unsynced writes."""

    def heal(self) -> None:
        """Stop all disk faults."""

    def arrived(self, source: int, message: Any) -> bool:
        """Handle an incoming message, or return False if it is for the core's step()."""

    def sent(self, message: Any) -> None:
        """Record a sent message, whose claims can never be retracted."""

    def handle(self, output: Any) -> None:
        """Carry out whatever an output requests besides persisting and sending."""


SYNC_US = (50, 2_000)
LAG_US = (5, 50)
"""The scheduling lag of a healthy machine."""


class Gone(Exception):
    """This replica can no longer take part, and its daemon exits with this message whenever it is started."""


class Killed(Exception):
    """The process was killed at this point."""


class Armed(NamedTuple):
    """A crash or kill that fires when the loop reaches `point` for the `count`th time, counted from 0."""

    point: str
    count: int
    goes: type[PowerCut | Killed] = PowerCut


POINTS = ("stepped", "taken", "sending", "sent", "written", "synced", "sending after the sync")
"""The crash points, in the order of a loop iteration: after step and tick, after take, before each message of
`send_now`, after all of them, before the write, after the sync, and before each message of `send_after_sync`. The disk
itself injects crashes within a write, a snapshot or a recovery.
"""


class Host:
    """The clock, scheduling and failures of one node."""

    def __init__(
        self, kernel: Kernel, network: Network, number: int, program: Program, rng: random.Random | None = None
    ) -> None:
        self._rng = rng = rng if rng is not None else kernel.random
        self.number = number
        self.program = program
        self.core: Any = None
        self.sync_us = SYNC_US
        self.lag_us = LAG_US
        """The range of delays before the loop handles an input."""
        self.armed: Armed | None = None
        self.down_us = 500_000
        """How long it stays down after dying by itself."""
        self.down_since_us = 0
        """When its process last ended."""
        self.gone = ""
        """Why its daemon refuses to start, if it does."""
        self.died: Callable[[], None] = lambda: None
        """Called when it dies by itself, so that it can be restarted."""
        self.last_fault_us = -1
        """The end of its last fault, for faults that its current state does not show."""
        self.inline = rng.random() < 0.5  # whether a sync blocks the loop
        self._kernel = kernel
        self._network = network
        self.rate = rng.uniform(0.99, 1.01)
        """The rate of its clock, relative to true time."""
        self._offset_ms = rng.randint(0, 1_000_000)
        self._life = 0
        self._started_us = 0
        self._inbox: list[Callable[[], None]] = []
        self._iteration_due = False
        self._timer_us = -1
        self._paused_until_us = 0
        self._stands_until_us = 0  # until when its clock is stopped
        self._last_batch = 0
        self._unsynced: list[tuple[int, list[Any]]] = []  # (batch or 0, the messages to send after it)
        self._syncing: list[tuple[int, list[Any]]] = []
        network.attach(number, self._receive)

    @property
    def alive(self) -> bool:
        """Whether the process exists. It may be paused."""
        return self.core is not None

    def now_ms(self) -> int:
        """Return this machine's clock, which has a random offset and runs up to one percent fast or slow."""
        return self._offset_ms + int(self._kernel.now_us * self.rate / 1000)

    # --- failures

    def start(self) -> None:
        """Start the process from its disk. It may die during recovery."""
        assert self.core is None
        self._started_us = self._kernel.now_us
        self._kernel.note(f"start {self.number}")
        self._life += 1
        self._inbox, self._unsynced, self._syncing = [], [], []
        self._iteration_due = False
        self._timer_us = -1
        self._last_batch = 0
        self._paused_until_us = self._stands_until_us = 0
        try:
            self.core = self.program.boot(self.now_ms())
        except (PowerCut, Killed, StorageFailed, Gone) as error:
            self._end(error)
        else:
            self.turn_soon()

    def crash(self) -> None:
        """Kill the process and cut the power."""
        if self.core is not None:
            self._kernel.note(f"crash {self.number}")
            self._down()
            self.program.crash()

    def kill(self) -> None:
        """Kill the process without cutting the power."""
        if self.core is not None:
            self._kernel.note(f"kill {self.number}")
            self._down()
            self.program.end()

    def _down(self) -> None:
        self.down_since_us = self._kernel.now_us
        self.core = self.armed = None
        self._life += 1
        self._network.reset(self.number)

    def _end(self, error: BaseException) -> None:
        """End the process after an error of the daemon or an injected fault."""
        self._kernel.note(f"end {self.number} {type(error).__name__} {error}")
        self._down()
        if isinstance(error, PowerCut):
            self.program.crash()
        else:
            self.program.end()
        if isinstance(error, Gone):
            self.gone = str(error)
            self._kernel.seen["disk: a replica is gone for good"] += 1
            return
        if isinstance(error, StorageFailed):
            self._kernel.seen["disk: a process ended with DISK_FAILED"] += 1
        self.died()

    def _reach(self, point: str) -> None:
        armed = self.armed
        if armed is None or armed.point != point:
            return
        self.armed = armed._replace(count=armed.count - 1)
        if armed.count <= 0:
            self.armed = None
            self._kernel.seen[f"{'crash' if armed.goes is PowerCut else 'kill'}: {point}"] += 1
            raise armed.goes

    def heal(self) -> None:
        """Remove all faults of this machine."""
        if self.sync_us != SYNC_US or self.lag_us != LAG_US:
            self.last_fault_us = max(self.last_fault_us, self._kernel.now_us)
        self.sync_us, self.lag_us, self.armed = SYNC_US, LAG_US, None
        self.program.heal()

    def suspend(self, span_us: int) -> None:
        """Suspend the machine and its clock. Overlapping spans count once, and a negative span is a clock jump."""
        now_us = self._kernel.now_us
        self.pause(span_us)
        if span_us > 0:
            span_us = max(0, now_us + span_us - max(now_us, self._stands_until_us))
            self._stands_until_us = max(self._stands_until_us, now_us) + span_us
        self._offset_ms -= int(span_us * self.rate / 1000)

    def pause(self, span_us: int) -> None:
        """Pause the process while its clock keeps running."""
        self._kernel.note(f"pause {self.number} {span_us}")
        self._paused_until_us = max(self._paused_until_us, self._kernel.now_us + span_us)
        self.last_fault_us = max(self.last_fault_us, self._paused_until_us)

    def moves_by(self, end_us: int) -> None:
        """Make any pause, and any sync in progress, end by that time."""
        self._paused_until_us = min(self._paused_until_us, end_us)
        too_long_us = max(0, self._stands_until_us - end_us)
        self._stands_until_us -= too_long_us
        self._offset_ms += int(too_long_us * self.rate / 1000)
        self._kernel.hasten(end_us, lambda action: action in (self._turn, self._end_sync))

    @property
    def well_since_us(self) -> int | None:
        """Since when the machine, its process and its disk have been healthy, or None if they are not."""
        healthy = self.core is not None and self.sync_us == SYNC_US and self.lag_us == LAG_US
        return max(self.last_fault_us, self._started_us) if healthy else None

    # --- the loop

    def do(self, action: Callable[[Any], None]) -> None:
        """Call `action(core)` in the next iteration, as if a client had requested it."""
        if self.core is not None:
            self._inbox.append(lambda: action(self.core))
            self.turn_soon()

    def _receive(self, source: int, message: Any) -> None:
        if self.core is not None:
            self._inbox.append(lambda: self._step(source, message))
            self.turn_soon()

    def _step(self, source: int, message: Any) -> None:
        if not self.program.arrived(source, message):
            self.core.step(source, message)

    def turn_soon(self) -> None:
        """Schedule a loop iteration, which also handles everything that arrives before it."""
        if not self._iteration_due:
            self._iteration_due = True
            self._kernel.at(evenly(self._rng, *self.lag_us), self._turn, self._life)

    def _turn(self, life: int) -> None:
        if life != self._life:
            return
        wait_us = self._paused_until_us - self._kernel.now_us
        if wait_us > 0:
            self._kernel.at(wait_us, self._turn, life)
            return
        self._iteration_due = False
        try:
            self.core.tick(self.now_ms())
            inbox, self._inbox = self._inbox, []
            for action in inbox:
                action()
            self._take()
            self._set_timer()
        except (PowerCut, Killed, StorageFailed, Gone) as error:
            self._end(error)

    def _take(self) -> None:
        if self.armed is not None:
            self._reach("stepped")
        due = self.core.due
        output = self.core.take()
        assert due or output.is_empty, "the core had output although it was not due"
        if self.armed is not None:
            self._reach("taken")
        assert (output.batch > 0) == bool(output.persist), "a batch number exactly when there is something to persist"
        self.program.handle(output)
        self._send(output.send_now, "sending")
        if self.armed is not None:
            self._reach("sent")
        if output.batch:
            assert output.batch == self._last_batch + 1
            self._last_batch = output.batch
            self.program.write(output.persist)
            self._unsynced.append((output.batch, output.send_after_sync))
        elif self._unsynced or self._syncing:
            self._unsynced.append((0, output.send_after_sync))
        else:
            self._send(output.send_after_sync, "sending after the sync")
        if self._unsynced and not self._syncing:
            self._begin_sync()

    def _begin_sync(self) -> None:
        self._syncing, self._unsynced = self._unsynced, []
        delay_us = evenly(self._rng, *self.sync_us)
        if delay_us > SYNC_US[1]:
            self.last_fault_us = max(self.last_fault_us, self._kernel.now_us + delay_us)
        if self.inline:
            self._paused_until_us = max(self._paused_until_us, self._kernel.now_us + delay_us)
        self._kernel.at(delay_us, self._end_sync, self._life)

    def _end_sync(self, life: int) -> None:
        if life != self._life:
            return
        wait_us = self._paused_until_us - self._kernel.now_us
        if wait_us > 0:
            self._kernel.at(wait_us, self._end_sync, life)
            return
        try:
            self._finish_sync()
        except (PowerCut, Killed, StorageFailed, Gone) as error:
            self._end(error)

    def _finish_sync(self) -> None:
        if self.armed is not None:
            self._reach("written")
        done, self._syncing = self._syncing, []
        batches = [batch for batch, _ in done if batch]
        self.program.sync(len(batches))
        if self.armed is not None:
            self._reach("synced")
        for _, messages in done:
            self._send(messages, "sending after the sync")
        if batches:
            self.core.tick(self.now_ms())
            self.core.synced(batches[-1])
            self.turn_soon()
        if self._unsynced:
            self._begin_sync()

    def _send(self, messages: list[tuple[int, Any]], point: str) -> None:
        for target, message in messages:
            if self.armed is not None:
                self._reach(point)
            self.program.sent(message)
            self._network.send(self.number, target, message, getattr(message, "connection", 0))

    def _set_timer(self) -> None:
        if self._inbox:
            self.turn_soon()
        delay_us = max(1_000, int((self.core.wake_ms - self.now_ms()) * 1000 / self.rate) + 1_000)
        due_us = self._kernel.now_us + delay_us
        if self._timer_us < self._kernel.now_us or due_us < self._timer_us:
            self._timer_us = due_us
            self._kernel.at(delay_us, self._on_timer, self._life, due_us)

    def _on_timer(self, life: int, due_us: int) -> None:
        if life == self._life and due_us == self._timer_us:
            self._timer_us = -1
            self.turn_soon()
