# SPDX-License-Identifier: Apache-2.0
"""What the daemon does where one message comes alone: it asks `replica.alone` first."""

from __future__ import annotations

from typing import Any

from dthreading.wire.messages import Call, ToReplica
from replicas.paxos.core import Said
from replicas.paxos.messages import Accept, Accepted
from replicas.replica import alone
from replicas.replica.core import Replica
from replicas.replica.output import ReplicaOutput

__all__ = ["client_said", "lined_up", "peer_said"]


def client_said(
    core: Replica, connection: int, message: ToReplica, body: bytes, *, at_once: bool = False
) -> ReplicaOutput | None:
    """What `take` would say after it; None: it is for the replica, as ever. `at_once`: its disk has it before anything
    else comes.
    """
    said = alone.called(core, connection, message, body) if isinstance(message, Call) else None
    return None if said is None else _proposed(core, said, at_once=at_once)


def lined_up(core: Replica, *, at_once: bool = False) -> ReplicaOutput | None:
    """The same of what has come together."""
    said = alone.lined_up(core)
    return None if said is None else _proposed(core, said, at_once=at_once)


def _proposed(core: Replica, said: Said, *, at_once: bool) -> ReplicaOutput:
    output = ReplicaOutput()
    output.persist, output.batch, proposal = said
    if not at_once:
        alone.wait(core, output.persist)
    output.send_now = [(member, proposal) for member in core.paxos.configuration.ids if member != core.paxos.replica]
    return output


def peer_said(core: Replica, source: int, message: Any, *, at_once: bool = False) -> ReplicaOutput | None:
    """The same of what another replica says."""
    if type(message) is Accepted:
        replies = alone.accepted(core, source, message)
        if replies is None:
            return None
        if core.disturbed:
            return core.take()
        output = ReplicaOutput()
        output.to_clients = replies
        return output
    said = alone.proposed(core, source, message) if type(message) is Accept else None
    if said is None:
        return None
    output = ReplicaOutput()
    output.persist, output.batch, answer = said
    if not at_once:
        alone.wait(core, output.persist)
    output.send_after_sync = [(source, answer)]
    return output
