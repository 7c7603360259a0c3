# SPDX-License-Identifier: Apache-2.0
"""Records revoked grants in the state, so that a line in one replica's secret file holds on all replicas.

A revocation is final. No replica could tell a file from which the line was removed from one that never had it.
"""

from collections.abc import Set as AbstractSet
from typing import Final

from replicas.machine.log_commands import Revoke
from replicas.machine.state import MachineState
from replicas.migration.versions import REVOCATIONS_SINCE

REVOKED_MAX: Final = 15_000
"""The most ids, which is what a secret file has room for. A further one holds only on the replicas whose file has it,
and `dthreading status` reports the others.
"""


def on_revoke(state: MachineState, command: Revoke) -> None:
    """Records the id of the grant, unless the group has REVOKED_MAX of them."""
    if _capacity_left(state):
        state.revoked[command.grant_id] = None


def missing_revocations(state: MachineState, ids: AbstractSet[str]) -> list[Revoke]:
    """Returns the commands that revoke those of the ids which the group lacks and can still store."""
    missing = sorted(grant_id for grant_id in ids if grant_id not in state.revoked)
    return list(map(Revoke, missing[: _capacity_left(state)]))


def _capacity_left(state: MachineState) -> int:
    return REVOKED_MAX - len(state.revoked) if state.limits.machine_version >= REVOCATIONS_SINCE else 0
