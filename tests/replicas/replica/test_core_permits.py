# SPDX-License-Identifier: Apache-2.0
"""The release of a paused waiter's permit, which counts only if its replica knows that the permit has stayed taken."""

import pytest

from dthreading.wire.kinds.primitives import if_still_taken
from replicas.machine.log_commands import Expire
from replicas.machine.sessions import ReturnedPermits
from tests.replicas.replica.clients.test_quotas import ANN, BOB, Two


@pytest.mark.parametrize("is_attached", [True, False])
@pytest.mark.parametrize(
    ("events", "free"),
    [(("release", "expire"), 2), (("expire", "release"), 2), (("release", "expire", "forget"), 1)],
    ids=["stayed taken", "returned", "unknown"],
)
def test_paused_waiters_release_never_adds_a_permit(events, free, is_attached):
    two = Two()
    machine, paused = two.core.machine, two.sessions[BOB]
    for connection in (ANN, BOB):
        two.attach(connection, 1, "new", "Semaphore", 1)
    assert two.call(BOB, 0, 1, "acquire", True)
    for event in events:
        if event == "release":
            two.call(ANN, 0, 1, "release", 1)
        elif event == "expire":
            two.core.submit_own(Expire(paused, machine.sessions[paused].epoch, *machine.ballot_in_force))
            two.keepalive(ANN)
            assert paused not in machine.sessions
        else:
            machine.returned_permits = ReturnedPermits()
    if not is_attached:
        two.begin_attach(2, "test", "Semaphore", 1)
    two.call(ANN, 0, 1 if is_attached else 2, "release", 1, if_still_taken(paused))
    assert machine.find("test", "new").available == free
