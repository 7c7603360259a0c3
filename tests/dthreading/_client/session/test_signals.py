# SPDX-License-Identifier: Apache-2.0
"""One signal between a real session and a real machine, with up to three faults in every order."""

import itertools
from collections import deque

import pytest

from dthreading._client.semaphores.calls import ACQUIRE_SIGNAL
from dthreading._client.session.calls import PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading._client.settings.config import Settings
from dthreading._client.transport.service import Service
from dthreading.wire import messages as wire
from dthreading.wire.codec import decode, encode
from dthreading.wire.kinds.primitives import ACQUIRE_PERMITS, SIGNAL
from replicas.paxos.values import COMMAND, Entry
from tests.replicas.machine.harness import new_machine

FAULTS = ("reconnect", "expire", "give up", "time out", "interrupt")
STEPS = ("to client", "to group", "to client", "return")
TASKS_STEPS = ("to client", "resume", *STEPS[1:])
PRODUCER = 1
HANDLE = 256


class Exchange:
    """A waiter whose grant is on its way."""

    def __init__(self, *, confirms_late=False):
        self.machine = new_machine()
        self.received = 0
        items = Target("shop", "items", "Semaphore", (0,), wire.Lifetime.NAMED)
        policy = ACQUIRE_SIGNAL._replace(confirms_late=confirms_late)
        self.call = PendingCall(items, ACQUIRE_PERMITS, (True, 1, 1, SIGNAL), policy, tell=confirms_late)
        self.steps = TASKS_STEPS if confirms_late else STEPS
        self.open(former=None)
        self.apply(wire.Open(b"producer", 10_000, "shop", ""))
        self.apply(wire.Attach(PRODUCER, HANDLE, *items.described()))
        self.session.submit(self.call)
        self.settle()
        self.apply(wire.Call(PRODUCER, 0, 1, HANDLE, "release", (1,), tell=False))

    def open(self, former):
        self.session = ClientSession(namespace="shop", label="", ttl_ms=10_000, former=former)
        self.do("reconnect")

    def apply(self, message):
        effects = self.machine.apply(Entry(self.machine.applied + 1, (1, 1), COMMAND, encode(message)))
        self.inbox += [reply for session, reply in effects.replies if session != PRODUCER]

    def do(self, event):
        session, call = self.session, self.call
        match event:
            case "to group" if self.outbox:
                if not isinstance(message := decode(self.outbox.popleft()[4:]), wire.Keepalive):
                    self.apply(message)
            case "to client" if self.inbox:
                session.step(self.inbox.popleft(), 0)
            case "return" if call.has_unread_answer and not call.abandoned:
                self.received += bool(call.value)
                call.session.finish(call)
            case "resume" if call.has_late_grant and not call.abandoned:
                session.withdraw(call)
            case "reconnect":
                self.outbox, self.inbox = deque(), deque()
                if not session.over:
                    session.connected(self.outbox, b"%d" % self.machine.applied, 0)
            case "expire":
                self.apply(wire.Close(session.id))
            case "give up":
                session.tick(100)
                self.outbox.clear()
            case "time out" if not call.abandoned:
                session.withdraw(call)
            case "interrupt" if not call.finished:
                session.abandon(call)

    def settle(self):
        self.do("resume")
        while self.outbox or self.inbox:
            for event in self.steps:
                self.do(event)

    def count_signals_after(self, events):
        for event in events:
            self.do(event)
        self.settle()
        if self.session.over:
            self.open(former=self.session)
            self.settle()
        assert not self.session.count_in_use()
        return self.received + self.machine.find("shop", "items").available


def orders(steps, faults):
    for places in itertools.combinations(range(len(steps) + len(faults)), len(faults)):
        events = list(steps)
        for place, fault in zip(places, faults, strict=True):
            events.insert(place, fault)
        yield events


@pytest.mark.parametrize("count", [1, 2, 3])
def test_signal_is_never_doubled_and_lost_only_by_an_expiry_with_another_fault(count):
    for faults in itertools.permutations(FAULTS, count):
        for events in [*orders(STEPS, faults), *orders(TASKS_STEPS, faults)]:
            exchange = Exchange(confirms_late="resume" in events)
            session = exchange.session
            signals = exchange.count_signals_after(events)
            assert signals <= 1, events
            if not signals:
                assert {"expire"} < set(faults) - {"time out"}, events
                assert session.unreceived_signals() == [exchange.call], "the loss would not be logged"


def test_signal_of_a_parked_task_passes_on_if_the_task_has_not_resumed():
    exchange = Exchange(confirms_late=True)
    for event in ("to client", "to group", "expire"):
        exchange.do(event)
    assert exchange.machine.find("shop", "items").available == 1


@pytest.mark.parametrize("is_confirming", [False, True])
def test_lost_session_is_replaced_without_a_call_only_to_release_a_signal(is_confirming):
    exchange = Exchange()
    if is_confirming:
        exchange.do("to client")
    exchange.do("give up")
    service = Service(Settings(servers=("unix:unused",), namespace="shop"), "", lambda: 100.0, threaded=False)
    service.session = exchange.session
    service.do_due_work(100.0)
    service._run_requests(100.0)
    assert (service.session is not exchange.session) == is_confirming


def test_signal_of_a_thread_that_knows_it_is_parked_is_confirmed_at_once():
    exchange = Exchange()
    exchange.session.step(wire.Reply(*exchange.inbox[0][:2], wire.Status.PARKED, None), 0)
    assert exchange.call.parked_at is not None
    exchange.settle()
    assert exchange.received == 1
