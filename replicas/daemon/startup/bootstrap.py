# SPDX-License-Identifier: Apache-2.0
"""The I/O of forming a group: sends `Formation`'s messages, stores its state, and gives it the time."""

import asyncio
from typing import Protocol

from replicas.daemon.process.log_output import log
from replicas.daemon.sockets.peers import Peers
from replicas.paxos.values import Configuration
from replicas.replica.formation import Formation, FormationStatus
from replicas.storage import MemoryStorage, Storage, StorageFailed

__all__ = ["Bootstrap", "BootstrapHandler"]


class BootstrapHandler(Protocol):
    """The daemon's callbacks for the three ways in which forming a group can end."""

    def on_formed(self, configuration: Configuration) -> None: ...
    def on_data_gone(self, message: str) -> None: ...
    def disk_failed(self, error: StorageFailed) -> None: ...


class Bootstrap:
    """Drives a `Formation` until the group is formed, and goes on answering founders that start later."""

    def __init__(
        self,
        formation: Formation,
        storage: Storage | MemoryStorage,
        peers: Peers,
        loop: asyncio.AbstractEventLoop,
        handler: BootstrapHandler,
    ) -> None:
        self.formation = formation
        self._storage = storage
        self._peers = peers
        self._loop = loop
        self._handler = handler
        self._timer: asyncio.TimerHandle | None = None
        self._stopped = False

    def start(self) -> None:
        """Announces our status, and repeats it until the group is formed."""
        self._tick()

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def step(self, source: int, status: FormationStatus) -> None:
        """Takes another replica's status."""
        if not self._stopped:
            self.formation.step(source, status)
            self._carry_out()

    def link_up(self) -> None:
        """Repeats our status at once, since messages were dropped while the link was down.

        Does nothing once the repetitions have ended, which the formation shows by a `wake_ms` of None.
        """
        if not self._stopped and self.formation.wake_ms is not None:
            # This brings the next repetition forward. The one after it keeps its time.
            self.formation.tick(self.formation.wake_ms)
            self._carry_out()

    def _tick(self) -> None:
        self._timer = None
        # The loop's clock is the daemon's: monotonic, in seconds.
        now_ms = int(self._loop.time() * 1000)
        self.formation.tick(now_ms)
        self._carry_out()

    def _carry_out(self) -> None:
        """Performs the formation's output. Its state is stored before any message that depends on it is sent."""
        output = self.formation.take()
        if output.persist is not None:
            try:
                self._storage.form(output.persist)
            except StorageFailed as error:
                self.stop()
                self._handler.disk_failed(error)
                return
        for replica, status in output.send:
            self._peers.send(replica, status)
        if output.notice is not None:
            log.warning("%s", output.notice)
        if output.formed is not None:
            log.info("replica %d of the group %s", self.formation.replica, output.formed.cluster)
            self._handler.on_formed(output.formed)
        if output.refused is not None:
            self.stop()
            self._handler.on_data_gone(output.refused)
            return
        self._schedule_tick()

    def _schedule_tick(self) -> None:
        """Sets the timer for the formation's next repetition, unless it is set already."""
        if self._stopped or self._timer is not None:
            return
        if self.formation.wake_ms is not None:
            self._timer = self._loop.call_at(self.formation.wake_ms / 1000, self._tick)
