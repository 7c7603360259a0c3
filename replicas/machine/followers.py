# SPDX-License-Identifier: Apache-2.0
"""Followers of methods: the calls of `follow` loops, which wait in the leader's worker without a log entry.

If they were all logged, each change would add an entry for every loop.

The leader notes them at their objects and sessions, where listings and quotas count them as waiters. They are no part
of the replicated state, so no entry's outcome may depend on them.

Such a call is logged like any other in three cases:

- Its client is connected to another replica than the leader.
- The leader steps down while it waits.
- An object has yet to learn that the previous answer in the same call slot has arrived. Only a logged call tells it so.
"""

from dthreading.wire.classes.following import FOLLOW, FOLLOW_PREFIX
from dthreading.wire.messages import Call
from replicas.machine.sessions import Session
from replicas.objects.base import Waiter
from replicas.objects.kinds.user_object import UserObject

__all__ = ["UnloggedFollower"]


class UnloggedFollower(Waiter):
    """A waiter that is in no queue. It is counted from its creation in slot `since` until `end`."""

    __slots__ = ("_record", "_usage", "is_restored")
    owner: UserObject

    def __init__(self, obj: UserObject, session: Session, call: Call, since: int) -> None:
        method, arguments, seen = call.arguments
        payload = (FOLLOW_PREFIX + method, seen + arguments)
        super().__init__(obj, obj.operations[FOLLOW], session.id, call.call_slot, call.number, 0, payload, since=since)
        self.is_restored = False
        """Whether it is older than the object's class or reset, and so waits on if the object fails to load."""
        self._record = session
        self._usage = obj.usage  # an object that is dropped forgets its namespace's
        self._usage.followers += 1
        session.follows[self.call_slot, self.number] = self
        obj.followers[self] = None

    def end(self) -> None:
        """Stops counting it."""
        self._usage.followers -= 1
        del self._record.follows[self.call_slot, self.number]
        del self.owner.followers[self]
