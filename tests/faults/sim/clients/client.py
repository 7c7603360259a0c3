# SPDX-License-Identifier: Apache-2.0
"""A simulated client process: the real ClientSession, its own clock, and generators as threads.

Events replace the locks and the thread of the product's client.py and service.py. The session handles numbering,
resending, leases and outcomes; connection.py handles connections.
"""

import random
from collections.abc import Callable
from typing import Any

from dthreading._client.session.calls import (
    READ,
    RELEASE,
    Deadline,
    NextStep,
    PendingCall,
    step_after_loss,
    step_after_timeout,
)
from dthreading._client.session.core import ClientSession
from dthreading._client.settings.config import PATIENCE_S
from dthreading.wire.messages import Note, Status
from tests.faults.sim.clients.call_states import CheckedCall, check_state
from tests.faults.sim.clients.connection import Line
from tests.faults.sim.clients.threads import Ask, Outcome, Running, Sleep, Thread
from tests.faults.sim.core.kernel import Kernel
from tests.faults.sim.core.network import Network, evenly
from tests.faults.sim.group.replica import ConnectionEnded, ToClient

__all__ = ["Ask", "Outcome", "SimulatedClient", "Sleep", "Thread"]

SWITCH_US = (1, 100)
"""The range of delays from an answer to the wake-up of its thread."""

RATES = (0.995, 1.005)
"""The extreme clock rates, which differ by the one percent that `Lease` allows."""


class SimulatedClient:
    """One process with one session and several threads."""

    line_class = Line

    def __init__(
        self,
        kernel: Kernel,
        network: Network,
        node: int,
        replicas: list[int],
        *,
        ttl_ms: int,
        name: str,
        rate: float | None = None,
    ) -> None:
        self._rng = rng = kernel.rng(name)
        self.node = node
        self.name = name
        self.alive = True
        self.interrupt_answers = 0
        """How many of the next answers are interrupted just before they reach their threads."""
        self.lost = 0
        self.calls = 0
        self.jumped_s = 0.0
        """The sum of its clock's jumps."""
        self._kernel = kernel
        self._ttl_ms = ttl_ms
        drawn = rng.choice((*RATES, rng.uniform(*RATES)))
        self._rate = drawn if rate is None else rate
        self._offset = rng.uniform(0, 1000)
        self._life = 0
        self._paused_until_us = 0
        self._threads: list[Running] = []
        self._news: list[PendingCall] = []
        self._owner: dict[int, Running] = {}
        self._note: Callable[[], Note] | None = None
        self.session = self._new_session(None)
        self.line = self.line_class(kernel, network, node, replicas, ttl_ms, rng)
        self._timer_us = -1
        network.attach(node, self._receive)

    def now(self) -> float:
        """Return this machine's clock, in seconds."""
        return self._offset + self._kernel.now_us * self._rate / 1_000_000

    def _new_session(self, former: ClientSession | None) -> ClientSession:
        return ClientSession(
            namespace="simulated", label=self.name, ttl_ms=self._ttl_ms, news=self._news, former=former, note=self._note
        )

    def send_notes(self, note: Callable[[], Note]) -> None:
        """Have its sessions send notes, unlike those of release 0.3.0. To be called before its first call."""
        self._note = self.session.notes.describe = note

    # --- failures

    def kill(self) -> None:
        """Kill the process. The replica may or may not notice."""
        self._kernel.note(f"kill {self.name}")
        self._die(heard=self._rng.random() < 0.5)

    def leave(self, *, closing: bool) -> None:
        """Exit cleanly: with Close, like `Client.close`, or by tying the session to the connection, as at exit."""
        self._kernel.note(f"{'close' if closing else 'exit'} {self.name}")
        session = self.session
        if not session.over and session.ready:
            (session.close if closing else session.close_at_end)()
            self.line.flush()
            self._kernel.seen[f"client: said goodbye by {'Close' if closing else 'CloseAtEnd'}"] += 1
        self._die(heard=True)

    def _die(self, *, heard: bool) -> None:
        self.alive = False
        self._life += 1
        self._threads = []
        if heard:
            self.line.end()

    def pause(self, span_us: int) -> None:
        """Pause the process while its clock keeps running."""
        self._paused_until_us = max(self._paused_until_us, self._kernel.now_us + span_us)

    def jump(self, span_us: int) -> None:
        """Make its clock jump forward."""
        self._offset += span_us / 1_000_000
        self.jumped_s += span_us / 1_000_000
        self._wake()

    def disconnect(self, *, silently: bool = False, avoiding: bool = False) -> None:
        """Break its connection.

        Args:
            silently: the replica does not notice, and messages in flight still arrive.
            avoiding: connect to a different replica next.

        """
        if not self.line.connection or self._paused:
            return
        if silently:
            self._kernel.seen["client: left a connection half open"] += 1
        if avoiding:
            self.line.avoid(self.now())
        self.line.drop(self.session, self.now(), silently=silently)
        self._wake()

    def interrupt(self, rng: random.Random) -> bool:
        """Deliver Ctrl-C to a thread in a call, and clean up as client.py does. Return False if there is none."""
        threads = [running for running in self._threads if running.interruptible]
        if not threads or self._paused:
            return False
        running = rng.choice(threads)
        assert running.ask is not None
        self._kernel.note(f"interrupt {self.name} {running.ask.operation}")
        call, seen = running.call, self._kernel.seen
        if call is None:
            return self._interrupt_late(running)
        if running.ask.policy.defers_interrupt:
            seen["client: interrupted, and kept to its outcome"] += 1
            running.interrupted = True
            self._session_of(call).withdraw(call, call.policy.expired)
        else:
            seen["client: interrupted, and undone"] += 1
            self._abandon(running, call)
        self._wake()
        return True

    def _interrupt_late(self, running: Running) -> bool:
        """Interrupt a call that was already answered, and undo it unless its call slot has been reused."""
        call = running.answered
        if call is None or self._paused or call.policy.defers_interrupt or call.session is None or not call.finished:
            return False
        call.session.reclaim(call)
        if call.finished:
            return False
        self._kernel.seen["client: interrupted with the answer in its hands"] += 1
        running.turn += 1
        self._abandon(running, call)
        self._wake()
        return True

    def _abandon(self, running: Running, call: PendingCall) -> None:
        """Abandon an interrupted call and resume its thread. An interrupted release is completed first."""
        session = self._give_up(running, call)
        ask = running.ask
        assert ask is not None
        if ask.operation == "release" and ask.policy is RELEASE:
            # The lock must not stay held (`finish_release`), so find out whether the release happened.
            running.released = ask
            running.ask = Ask(ask.target, "holder", (), READ)
            self._begin(running)
        else:
            self._go_on(running, Outcome("interrupted", None, session))

    def _give_up(self, running: Running, call: PendingCall) -> ClientSession:
        """Give up a call, like `Service.abandon`."""
        call.mark_abandoned()
        session = self._session_of(call)
        session.reclaim(call)
        session.abandon(call)
        check_state(call)
        self._owner.pop(id(call), None)
        running.call = running.answered = None
        return session

    def _session_of(self, call: PendingCall) -> ClientSession:
        return call.session if call.session is not None else self.session

    # --- threads

    def spawn(self, thread: Thread) -> None:
        """Start a thread."""
        running = Running(thread, life=self._life)
        self._threads.append(running)
        self._kernel.at(0, self._resume, running, running.turn, None)

    @property
    def finished(self) -> bool:
        """Whether all threads have finished."""
        return not self._threads

    @property
    def waits_in(self) -> list[Ask]:
        """The calls that its threads are waiting in."""
        return [running.ask for running in self._threads if running.ask is not None]

    def _go_on(self, running: Running, outcome: Outcome) -> None:
        """Schedule a thread to resume with that outcome."""
        self._kernel.at(evenly(self._rng, *SWITCH_US), self._resume, running, running.turn, outcome)

    def _resume(self, running: Running, turn: int, outcome: Outcome | None) -> None:
        if running.life != self._life or running.turn != turn:
            return
        if self._defer(self._resume, running, turn, outcome):
            return
        if running.answered is not None:
            self._uses(running.answered)
        running.answered = running.ask = None
        running.interrupted = False
        running.turn += 1
        try:
            step = running.thread.send(outcome) if outcome is not None else next(running.thread)
        except StopIteration:
            self._threads.remove(running)
            return
        if isinstance(step, Sleep):
            nothing = Outcome("ok", None, None)
            self._kernel.at(int(step.seconds * 1e6 / self._rate), self._resume, running, running.turn, nothing)
            return
        running.ask = step
        running.parked, running.deadline = False, None
        if step.timeout is not None:
            running.deadline = Deadline(step.timeout, PATIENCE_S, self.now())
            self._set_alarm(running, step.timeout + PATIENCE_S)
        self._begin(running)
        self._wake()

    def _uses(self, call: PendingCall) -> None:
        """Mark an answer as received by its thread, as the end of `Client.call` does."""
        if call.policy.consumes_item and call.session is not None and call.status == Status.OK:
            call.session.received(call)
            self.line.flush()

    def _begin(self, running: Running) -> None:
        ask = running.ask
        assert ask is not None
        self.calls += 1
        if self.session.over:
            self.session = self._new_session(self.session)
        call = CheckedCall(
            ask.target, ask.operation, ask.arguments, ask.policy, ask.others, tell=ask.timeout is not None
        )
        running.call = call
        self._owner[id(call)] = running
        if not self.session.begin(call):
            self.session.submit(call)
        check_state(call)

    def _settled(self, running: Running, call: PendingCall) -> None:
        ask = running.ask
        assert ask is not None
        del self._owner[id(call)]
        running.call = None
        session = call.session
        if call.lost:
            self.lost += 1
            deadline = running.deadline
            next_step = step_after_loss(call, late=deadline is not None and self.now() >= deadline.update(call))
            self._on_lost_call(running, call, next_step)
            if running.released is not None or next_step is NextStep.LOST:
                outcome = Outcome("lost", None, session)
            elif next_step is NextStep.AGAIN:
                self._begin(running)
                return
            else:
                assert next_step is NextStep.TIMED_OUT, next_step
                self._kernel.seen["client: its time was up when its session was lost"] += 1
                outcome = _expired(ask)
        elif call.error is not None:
            raise call.error
        else:
            assert session is not None or call.withdrawn
            how, value = ("error", call.value[0]) if call.status == Status.ERROR else ("ok", call.value)
            if call.call_slot is not None:
                session.finish(call)
                check_state(call)
            outcome = Outcome(how, value, session)
        if running.released is not None:
            self._finish_release(running, outcome)
            return
        if running.interrupted:
            outcome = Outcome("interrupted", outcome.value if outcome.how == "ok" and call.sent else None, session)
        running.answered = call
        self._go_on(running, outcome)
        if self.interrupt_answers and running.interruptible:
            self.interrupt_answers -= 1
            self._kernel.at(0, self._interrupt_late, running)

    def _finish_release(self, running: Running, outcome: Outcome) -> None:
        """Continue an interrupted release, once the group has reported the holder or completed the release."""
        release, ask = running.released, running.ask
        assert release is not None
        assert ask is not None
        holder = outcome.value if ask.operation == "holder" and outcome.how == "ok" else None
        if holder is not None and holder[2] == release.arguments[0]:
            self._kernel.seen["client: released again after an interrupt"] += 1
            running.ask = release
            self._begin(running)
        else:
            running.released = None
            self._go_on(running, Outcome("interrupted", None, outcome.session))

    def _on_lost_call(self, running: Running, call: PendingCall, next_step: NextStep) -> None:
        """A hook for checkers, called with the next step of a call whose session was lost."""

    def _set_alarm(self, running: Running, seconds: float) -> None:
        # A caller that learns late that its call is parked may have no time left.
        self._kernel.at(int(max(0.0, seconds) * 1e6 / self._rate), self._time_is_up, running, running.turn)

    def _time_is_up(self, running: Running, turn: int) -> None:
        call, ask, deadline = running.call, running.ask, running.deadline
        if running.life != self._life or running.turn != turn or call is None or ask is None or call.completed:
            return
        assert deadline is not None
        if (
            self._defer(self._time_is_up, running, turn)
            or self.now() < deadline.update(call) - 0.001
            or running.released
        ):
            return
        session = self._session_of(call)
        if session.id and not session.settle_lease(self.now()):
            self._wake()  # its tick notices this and fails the call
            return
        next_step = step_after_timeout(call, over=False)
        if next_step is NextStep.LEAVE:
            self._go_without(running, call)
            return
        assert next_step is NextStep.WITHDRAW, "only calls that park have a timeout here"
        self._session_of(call).withdraw(call, ask.policy.expired)
        if ask.policy.patience:
            left = max(0.0, deadline.last - self.now())
            self._kernel.at(int(left * 1e6 / self._rate), self._go_without, running, call)
        self._wake()

    def _go_without(self, running: Running, call: PendingCall) -> None:
        """Resume a thread whose withdrawal got no answer, leaving an undo behind."""
        if running.life != self._life or running.call is not call or call.completed:
            return
        if not self._defer(self._go_without, running, call):
            self._kernel.seen["client: went on without an outcome"] += 1
            self._give_up(running, call)
            self._go_on(running, Outcome("ok", False, None))
            self._wake()

    # --- the service: connection, time, news

    @property
    def _paused(self) -> bool:
        return self._paused_until_us > self._kernel.now_us

    def _defer(self, action: Callable[..., None], *arguments: Any) -> bool:
        if not self._paused:
            return False
        self._kernel.at(self._paused_until_us - self._kernel.now_us, action, *arguments)
        return True

    def _receive(self, source: int, message: ToClient | ConnectionEnded) -> None:
        if not self.alive or self._defer(self._receive, source, message):
            return
        if self.line.heard(message, self.session, self.now()):
            self._tell_news()  # a woken thread may make a call before the service runs again
            self._wake()

    def _wake(self) -> None:
        """Run one iteration of the service thread."""
        if not self.alive or self._paused:
            return
        now = self.now()
        self.session.tick(now)
        self.line.tend(self.session, now)
        self._tell_news()
        self.line.tend(self.session, now)
        self.line.flush()
        for running in self._threads:
            check_state(running.call)
        self._plan(now)

    def _tell_news(self) -> None:
        while self._news:
            news, self._news[:] = list(self._news), []
            for call in news:
                self._tell(call)

    def _tell(self, call: PendingCall) -> None:
        running = self._owner.get(id(call))
        if running is None:
            return
        check_state(call)
        if call.completed:
            self._settled(running, call)
        elif call.parked_at is not None and not running.parked and running.ask and running.ask.timeout is not None:
            running.parked = True
            assert running.deadline is not None
            self._set_alarm(running, max(0.0, running.deadline.update(call) - self.now()))

    def _plan(self, now: float) -> None:
        """Schedule the next wake-up of the service thread."""
        if self.session.over:
            return
        due = min(self.session.next_at(now), self.line.next_at(self.session))
        if due == float("inf"):
            return
        due_us = self._kernel.now_us + max(1_000, int((due - now) * 1e6 / self._rate) + 500)
        if self._timer_us <= self._kernel.now_us or due_us < self._timer_us:
            self._timer_us = due_us
            self._kernel.at(due_us - self._kernel.now_us, self._on_timer, due_us, self._life)

    def _on_timer(self, due_us: int, life: int) -> None:
        if due_us == self._timer_us and life == self._life and not self._defer(self._on_timer, due_us, life):
            self._timer_us = -1
            self._wake()


def _expired(ask: Ask) -> Outcome:
    """Return the outcome of a call that timed out without an answer."""
    return Outcome("error", ask.policy.expired, None) if ask.policy.expired else Outcome("ok", False, None)
