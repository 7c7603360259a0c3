# SPDX-License-Identifier: Apache-2.0
"""Group formation for a simulated replica, as in the daemon: only the real Formation.

Simulated groups are formed before the simulation starts. What remains to check is whether a directory is still
the one that the group was formed with: a replica that has lost its data tells all peers so, learns that the group
exists, and exits permanently with that message.
"""

from typing import Any

from replicas.paxos.values import Configuration, encode_configuration
from replicas.replica.formation import Formation, FormationStatus, Phase
from replicas.replica.output import ReplicaOutput
from replicas.storage import Storage
from tests.faults.sim.core.host import Gone

__all__ = ["Forming", "formation_of", "formed_record"]


def formed_record(configuration: Configuration) -> bytes:
    """Return the formation record in the identity of a formed group's replica."""
    return bytes([Phase.FORMED]) + encode_configuration(configuration)


def formation_of(storage: Storage, configuration: Configuration, replica: int, now_ms: int) -> Formation:
    """Return this replica's Formation, restored from its directory."""
    assert storage.identity is not None
    return Formation(
        addresses=tuple(member.address for member in configuration.members),
        replica=replica,
        incarnation=storage.identity.incarnation,
        formation=storage.identity.formation,
        cluster="another group",
        settings=b"",
        now_ms=now_ms,
    )


class Forming:
    """What a host runs instead of a replica while its directory belongs to no group."""

    def __init__(self, formation: Formation, now_ms: int) -> None:
        self._formation = formation
        self._now_ms = now_ms

    due = True
    """Always true, so that the host always takes its output."""

    @property
    def wake_ms(self) -> int:
        wake_ms = self._formation.wake_ms
        return wake_ms if wake_ms is not None else self._now_ms + 1_000

    def tick(self, now_ms: int) -> None:
        self._now_ms = now_ms
        self._formation.tick(now_ms)

    def on_peer_message(self, source: int, message: Any) -> None:
        """Handle a formation status, and ignore the messages meant for a replica."""
        if isinstance(message, FormationStatus):
            self._formation.step(source, message)

    def take(self) -> ReplicaOutput:
        """Return the output, or raise Gone if the group already exists."""
        output = self._formation.take()
        if output.refused is not None:
            raise Gone(output.refused)
        assert output.formed is None, "a group formed although one member is empty"
        assert output.persist is None
        said = ReplicaOutput()
        said.send_now += output.send
        return said

    def status(self) -> dict[str, str]:
        """Return the status shown in a failure message."""
        return {"role": "forming"}
