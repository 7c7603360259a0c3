# SPDX-License-Identifier: Apache-2.0
"""Mutants of sessions and locks, each with a small scope that finds it."""

from typing import Final

from tests.faults.model_check.lock.clients import LockScope
from tests.faults.model_check.mutation import Mutant

_WITHDRAWN = LockScope(acquires=2, withdrawals=1)

MUTANTS: Final = (
    Mutant("a Withdraw leaves a ghost in the line", "replicas/machine abandon", {"skips": "leave_safely"}, _WITHDRAWN),
    Mutant(
        "a Withdraw that overtakes its call is forgotten",
        "replicas/machine on_withdraw",
        {"replaces": "begin_call: return"},
        LockScope(acquires=1, withdrawals=1, breaks=1),
    ),
    Mutant(
        "a call that was sent again is applied again",
        "replicas/machine begin_call",
        {"false": "number call_slot"},
        LockScope(acquires=1, breaks=1),
    ),
    Mutant(
        "a copy of a call is not answered",
        "replicas/machine repeat",
        {"false": "reply"},
        LockScope(acquires=1, breaks=1),
    ),
    Mutant(
        "an Expire of an older ballot is obeyed",
        "replicas/machine Machine.is_in_force",
        {"returns": "True"},
        LockScope(acquires=1, leaders=2, stale=1),
    ),
    Mutant(
        "a lock that is given back is not passed on",
        "replicas/objects Ownable.undo",
        {"replaces": "pass_on: self.machine.remove_holder(session, self); self.owner, self.count = None, 0"},
        _WITHDRAWN,
    ),
    Mutant("an undo gives back nothing", "replicas/machine undo", {"true": "fault"}, _WITHDRAWN),
    Mutant(
        "the lock of a session that ends stays taken",
        "replicas/objects Ownable.session_ended",
        {"skips": "pass_on"},
        LockScope(acquires=1, lapses=1),
    ),
    Mutant(
        "the waits of a session that ends stay in the line",
        "replicas/machine end_session",
        {"replaces": "queued values: queued = []"},
        LockScope(acquires=2, lapses=1),
    ),
    Mutant(
        "a new leader is not told of what is pending",
        "replicas/replica LeaderRole.on_elected",
        {"skips": "enqueue"},
        LockScope(acquires=1, leaders=2, breaks=1),
    ),
    Mutant(
        "a client does not send its calls again",
        "dthreading/_client/session ClientSession.on_accepted",
        {"false": "ordered"},
        LockScope(acquires=1, breaks=1),
    ),
    Mutant(
        "a client forgets an undo that is on its way",
        "dthreading/_client/session ClientSession.undo",
        {"replaces": "undo call: self._call_slots.free.append(call_slot)"},
        LockScope(acquires=2, withdrawals=1, breaks=1),
    ),
    Mutant(
        "an undo is not sent again",
        "dthreading/_client/session ClientSession.on_accepted",
        {"replaces": "extend call_slot: call_slot in ordered or outbox.extend(resend_frames(self.id, call_slot))"},
        LockScope(acquires=1, withdrawals=1, breaks=1),
    ),
)
