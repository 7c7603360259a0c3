# SPDX-License-Identifier: Apache-2.0
"""Ends a waiter's session at each step of a signal's delivery, in any kind of group."""

from tests.system.programs import Programs

LEASE_S = 600
"""So long that the test fails if a confirmation waits for a keepalive."""

WAITER = """
    from dthreading._client.transport import runtime
    from dthreading._client.session.core import ClientSession

    def on_reply(session, reply, now, deliver=ClientSession._on_reply):
        global missed
        call = session.find_waiting_call(reply.call_slot, reply.number)
        if call and call.policy.is_signal and missed == ("confirmation" if call.give_back else "grant"):
            missed = None
            say(session.id)
        else:
            deliver(session, reply, now)

    missed, ClientSession._on_reply = None, on_reply
    items = threading.Semaphore(0, name="items")
    for _ in range(20):
        items.release()
        items.acquire()
    say(runtime.client().session)
    while True:
        missed = told()
        assert items._value == 0
        items.release()
        say(items.acquire(blocking=False), items._value)
"""


def check_signals(start: Programs) -> None:
    """Check that no signal comes twice, that an unconfirmed one passes on, and that a lost one is logged."""
    waiter = start(WAITER, DTHREADING_LEASE=LEASE_S)

    def end_session() -> None:
        command = start.run(["-m", "dthreading.commands", "release", "--force", "--session", waiter.hears()])
        assert command.process.wait() == 0, command.complaints()

    end_session()
    waiter.tell("grant")
    end_session()
    waiter.hears("True 0")
    assert "lost a signal" not in waiter.complaints()
    waiter.tell("confirmation")
    end_session()
    waiter.hears("False 0")
    assert waiter.complaints().count("Semaphore 'items' may have lost a signal") == 1
