# SPDX-License-Identifier: Apache-2.0
"""Interrupts the uses of the real client, which has a connection to a replica.

The client of the in-process group gets no early answers, sends no call without waiting, and reads no reply in the
calling thread. So the other situations never interrupt that code.

Each trial here may wait for a new connection and a new session, so only one use of each such call is interrupted.
"""

import dataclasses
import faulthandler
import logging
import time
from typing import Any

import dthreading
from dthreading._client.session.lease import State
from dthreading._client.transport import runtime
from tests.system.situations import interrupts, kept_locks, other_holders
from tests.system.situations.rows.locks import BRIEF_S, acquire, block
from tests.system.situations.rows.queues import item_of, put_one, take_one
from tests.system.situations.table import Stopped, Subject, Use

POLL_S = 0.0002
HUNG_S = 120
"""A use that takes so long has hung. The process then prints its stacks and exits, since Ctrl-C may not end it."""

BLOCK = Use(block, returns=0)
USES = {
    "Lock": [BLOCK],
    "Condition": [Use(lambda x: x.wait(BRIEF_S), holding=acquire, returns=False)],
    "Semaphore": [Use(lambda x: x.release(), holding=acquire, leaves=1), BLOCK],
    "Queue": [
        Use(lambda x: x.get(), given=put_one, returns=1, leaves=(0, 1), stopped=Stopped.UNDONE),
        Use(lambda x: x.task_done(), holding=take_one, leaves=(0, 0)),
        Use(lambda x: item_of(x.task()), given=put_one, returns=1, leaves=(0, 0)),
    ],
}
"""By the label of a row."""


def why_not_connected(subject: Subject) -> str:
    if subject.is_private or subject.row.label not in USES:
        return "it makes no early release and no call without an answer, or the same as another row"
    return ""


def end_session() -> None:
    """End the session as if its lease had run out."""
    service = runtime.client().service
    session = service.session
    service.request(session._close_as, State.LOST, "the test has ended it")
    while not session.over:
        time.sleep(POLL_S)


def wait_for_undos() -> None:
    """Return once the group has answered all calls and undos, which a read could overtake."""
    service = runtime.client().service
    while service.is_behind() or (service.session is not None and service.session.in_flight()):
        time.sleep(POLL_S)


def _caller_reads() -> bool:
    """Whether the next call will read its own reply, instead of waiting for the service thread."""
    link = runtime.client().service.dialer.link
    return link is not None and not link.role.with_service


def check_interrupted(subject: Subject) -> list[str]:
    """As `other_holders.check_interrupted`, or where that does not apply, as `interrupts.check_interrupted`."""
    row = subject.row

    def state(used: Any) -> Any:
        faulthandler.dump_traceback_later(HUNG_S, exit=True)
        wait_for_undos()
        while True:
            found = row.state(used)
            if _caller_reads():
                return found
            dthreading.Event(name="lone calls").clear()

    logging.disable(logging.ERROR)  # of lost sessions and connections
    connected = Subject(dataclasses.replace(row, state=state, uses=USES[row.label]), is_private=False)
    if other_holders.why_no_other_holder(subject):
        return interrupts.check_interrupted(connected)
    failures = other_holders.check_interrupted(connected, end_session)
    if row.cls is dthreading.Semaphore:
        failures += other_holders.check_interrupted(kept_locks.kept(connected), end_session, {"acquire", "release"})
    return failures
