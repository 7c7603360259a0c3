# SPDX-License-Identifier: Apache-2.0
"""Bugs that sessions and locks must not have, each with a small scope that finds it."""

from __future__ import annotations

from typing import Final

from tests.scope.clients import LockScope
from tests.scope.planting import Bug

_WITHDRAWN = LockScope(acquires=2, withdrawals=1)

BUGS: Final = (
    Bug(
        "a Withdraw leaves a ghost in the line",
        "replicas.machine.core:Machine._abandon",
        "waiter.leave()",
        "queue = waiter.queue",
        _WITHDRAWN,
    ),
    Bug(
        "a Withdraw that overtakes its call is forgotten",
        "replicas.machine.core:Machine._withdraw",
        "call_slot = self._new_number(session, withdraw.call_slot, withdraw.number)",
        "return",
        LockScope(acquires=1, withdrawals=1, breaks=1),
    ),
    Bug(
        "a call that was sent again is applied again",
        "replicas.machine.core:Machine._new_number",
        "number <= call_slot.number:",
        "number < call_slot.number:",
        LockScope(acquires=1, breaks=1),
    ),
    Bug(
        "a copy of a call is not answered",
        "replicas.machine.core:Machine._repeat",
        "if call_slot.reply is not None:",
        "if False:",
        LockScope(acquires=1, breaks=1),
    ),
    Bug(
        "an Expire of an older ballot is obeyed",
        "replicas.machine.core:Machine._is_in_force",
        "(proposed.round, proposed.replica) == self.ballot_in_force",
        "True",
        LockScope(acquires=1, leaders=2, stale=1),
    ),
    Bug(
        "a lock that is given back is not passed on",
        "replicas.objects.lock:Lock.undo",
        "self._pass_on()",
        "self.host.unstake(session, self); self.owner, self.count = None, 0",
        _WITHDRAWN,
    ),
    Bug(
        "an undo gives back nothing",
        "replicas.machine.core:Machine._undo",
        "subject.fault is None",
        "subject.fault is not None",
        _WITHDRAWN,
    ),
    Bug(
        "the lock of a session that ends stays taken",
        "replicas.objects.lock:Ownable.session_ended",
        "self.owner == session",
        "False",
        LockScope(acquires=1, lapses=1),
    ),
    Bug(
        "the waits of a session that ends stay in the line",
        "replicas.machine.core:Machine._end",
        "stood = [(waiter, waiter.queue) for waiter in session.waits.values()]",
        "stood = []",
        LockScope(acquires=2, lapses=1),
    ),
    Bug(
        "a new leader is not told of what is pending",
        "replicas.replica.core:Replica._notice_reign",
        "self._line_up(self._hosting.pending)",
        "pass",
        LockScope(acquires=1, leaders=2, breaks=1),
    ),
    Bug(
        "a client does not send its calls again",
        "dthreading.session.core:ClientSession._take_up",
        "if call_slot not in left:",
        "if False:",
        LockScope(acquires=1, breaks=1),
    ),
    Bug(
        "a client forgets an undo that is on its way",
        "dthreading.session.core:ClientSession._undo",
        "call_slot.undo = call",
        "self._call_slots.free.append(call_slot)",
        LockScope(acquires=2, withdrawals=1, breaks=1),
    ),
    Bug(
        "an undo is not sent again",
        "dthreading.session.core:ClientSession._take_up",
        "for call_slot in left:",
        "for call_slot in ():",
        LockScope(acquires=1, withdrawals=1, breaks=1),
    ),
)
