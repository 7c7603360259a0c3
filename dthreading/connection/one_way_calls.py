# SPDX-License-Identifier: Apache-2.0
"""What is said and not waited for. The group hears it before whatever the same thread says next, as if it had waited;
only that it was refused nobody is told but the log.
"""

from __future__ import annotations

import _thread
import sys
from typing import TYPE_CHECKING, Final

from dthreading.connection.link import NO_HURRY, NO_SIGNAL
from dthreading.connection.os_calls import sleep

if TYPE_CHECKING:
    from dthreading.connection.link import Link
    from dthreading.connection.service import Service
    from dthreading.session import PendingCall

__all__ = ["pace", "say"]

AHEAD_MAX: Final = 256
"""So many calls of this process may be under way when one more is not waited for. Each takes a call slot, which the
replicas remember: a program that reports ten thousand tasks in one loop is to wait for itself.
"""

MOMENT_S: Final = 0.01
"""Between two looks at a call whose connection ended while it was said."""


def say(service: Service, call: PendingCall) -> bool:
    """Says what `call` is; returns when it is on its way. False: nothing was said, and it is to be asked as ever."""
    session = service.session
    if session is None or not session.ready or session.lent() >= AHEAD_MAX:
        return False
    if service.ident == _thread.get_ident() or sys.is_finalizing():
        return False
    call.unwaited = True
    try:
        if not session.begin(call):
            return False
        link = service.dialer.link
        # The thread's next call is nearly always close behind: they leave together, and cost the log one sync. If none
        # comes, the service thread sees to it, which looks now and then after a connection that callers read from.
        if link is None or not link.flush(pace(link)) or link.broken is not None or link.unsent:
            service.wake()
        while call.noted and not call.settled:
            sleep(MOMENT_S)  # or what this thread says next could overtake it on the next connection
    except BaseException:
        service.interrupted(call)
        service.abandon(call)
        raise
    return True


def pace(link: Link) -> int:
    """How soon what is said there is to leave."""
    return NO_SIGNAL if link.role.ours else NO_HURRY
