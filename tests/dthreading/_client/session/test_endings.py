# SPDX-License-Identifier: Apache-2.0
"""The documented outcome of each operation on session loss matches the table in the code."""

from typing import Final

from dthreading._client.session import calls
from dthreading._client.session.calls import OnLost
from tests.faults.sim.checkers.invariants.documented_errors import promises

MANNERS: Final = {
    "`acquire` of a lock or semaphore": calls.ACQUIRE,
    "`get`": calls.GET,
    "`join`": calls.JOIN,
    "`Event.wait`": calls.WAIT_EVENT,
    "`Election.leading`": calls.ACQUIRE,
    "other reads that have no guard": calls.READ,
    "`release` of a lock": calls.RELEASE,
    "`notify`": calls.RELEASE,
    "`Condition.wait`": calls.WAIT_CONDITION,
    "`acquire` of an `RLock` by the thread that holds it": calls.REENTER,
    "`put`": calls.PUT,
    "any other `Semaphore.release`": calls.CHANGE,
    "`task_done`": calls.CHANGE,
    "`shutdown`": calls.CHANGE,
    "`Event.set`": calls.CHANGE,
    "`Event.clear`": calls.CHANGE,
    "`Barrier.reset`": calls.CHANGE,
    "`Barrier.abort`": calls.CHANGE,
    "a write to a container": calls.CALL,
    "other methods of replicated classes": calls.CALL_GUARDED,
    "`Barrier.wait`": calls.WAIT_BARRIER,
    "also when the session ends during the barrier's action": calls.END_ACTION,
}
"""The policy of each call that docs/guarantees.md names."""

ERRORS: Final = {
    OnLost.RETRY: "",
    OnLost.LOCK_LOST: "LockLost",
    OnLost.UNKNOWN: "OutcomeUnknown",
    OnLost.BROKEN: "BrokenBarrierError",
}


def test_documented_session_loss_errors_match_retry_policies() -> None:
    """Users write their `except` clauses from that page, so each row is checked."""
    errors = {call: ERRORS[policy.on_lost.during] for call, policy in MANNERS.items()}
    # For a limit, the semaphore's proxy turns the policy's OutcomeUnknown into LockLost.
    errors["`release` of a permit that the process had acquired from a [limit](semaphores.md#why-it-works)"] = (
        "LockLost"
    )
    assert promises() == errors
