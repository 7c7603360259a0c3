# SPDX-License-Identifier: Apache-2.0
"""A simulated process that runs user programs on the real proxies, `Client` and `Service`.

Only their use of the system is simulated: a calling thread's sleep, the service thread's poll, and the socket
(connection.py). So a program's results and their timing come from the product's code.
"""

import _thread
import contextlib
from collections.abc import Callable, Iterator
from typing import Any, Final

from dthreading._client.handles import slow_keepers
from dthreading._client.holds import records
from dthreading._client.process import threads
from dthreading._client.session.calls import OWN_GROUP, Answer, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading._client.settings import config
from dthreading._client.settings.config import Settings
from dthreading._client.transport import runtime
from dthreading._client.transport.caller_waits import CallerWaits
from dthreading._client.transport.client import GIVE_WAY_S, Client
from dthreading._client.transport.service import Service
from dthreading._system.os_calls import NEVER
from dthreading.errors import GroupUnreachable
from dthreading.wire.messages import Note
from tests.faults.sim.clients.client import SWITCH_US, SimulatedClient
from tests.faults.sim.core.kernel import NEW_SEEDS
from tests.faults.sim.core.network import evenly
from tests.faults.sim.core.virtual_threads import Gone, VirtualThread

__all__ = ["Process", "wait"]

LATE_US: Final = (0, 1_500)
"""How much later than the other threads the service thread resumes after a pause."""

ATTEMPTS_MAX: Final = 20
"""The limit on attempts at one call. Each retry follows a lost session, and a simulation has fewer of those."""


class _Service(Service):
    """The real Service without its thread: its iterations are simulation events."""

    def __init__(self, process: Process, settings: Settings, wake: Callable[[], None]) -> None:
        super().__init__(settings, process.name, process.now)
        self.thread.started = True
        self.note = None  # it would describe the real process
        self.wake = wake  # type: ignore[method-assign]
        self.session = process.session
        self.dialer = process.line.dialer
        self._news = process.session.news
        self._is_new_seed = process._kernel.seed in NEW_SEEDS

    def try_attach(self, session: ClientSession, call: PendingCall) -> bool:
        """Leave all attachments to the service thread, except in the new seeds, so that the others stay as they are."""
        return self._is_new_seed and super().try_attach(session, call)


class _Waits(CallerWaits):
    """The real waits, except that a coroutine does not wait after a pause."""

    def after_pause(self, _session: object, /) -> None:
        """Give up at once, which is the harder case: the call is then kept back."""


class _Client(Client):
    """The real Client, whose callers sleep in virtual time."""

    def __init__(self, process: Process, settings: Settings, service: Service) -> None:
        self.settings = settings
        self.closed = False
        self._clock = process.now
        self._service = service
        self.waits = process.waits
        self._first_answer_s = settings.lease
        self._inner = None
        self._burst, self._burst_until = 0, 0.0
        self._process = process

    def call(self, *arguments: Any, **named: Any) -> Answer:
        strand = self._process.thread()
        strand.asked = []
        try:
            return super().call(*arguments, **named)
        except GroupUnreachable:
            if not strand.asked[-1].policy.hands_out:  # otherwise it may have been granted, and is undone
                self._process.undone(strand.asked[-1])
            raise

    def send_one_way(self, *arguments: Any) -> bool:
        self._process.thread()
        return super().send_one_way(*arguments)

    def detach(self, target: Target, pin: Callable[[], object] | None = None) -> None:
        """Do nothing, because the garbage collector would make the time of a detach nondeterministic."""

    def _submit(self, call: PendingCall, *arguments: Any, **named: Any) -> None:
        if not arguments and not named:  # otherwise no thread waits for it here
            self._count_attempt(call)
        super()._submit(call, *arguments, **named)

    def _count_attempt(self, call: PendingCall) -> None:
        asked = self._process.thread().asked
        if asked:
            self._process.undone(asked[-1])
        asked.append(call)
        self._process.calls += 1
        assert len(asked) < ATTEMPTS_MAX, f"{call.operation} of {call.target} is retried endlessly"

    def _sleep(self, call: PendingCall, most_s: float) -> None:
        if not self._process.alive:
            call.completed = True  # an interrupted `Condition.wait` drops every exception until then, even `Gone`
            raise Gone
        if not call.wake.acquire(False):
            self._process.sleep(most_s, call.wake)
            call.wake.acquire(False)

    def sleep_on(self, wake: _thread.LockType, seconds: float) -> None:
        if not wake.acquire(False):
            self._process.sleep(seconds, wake)
            wake.acquire(False)

    def yield_to_threads(self) -> None:
        self._process.sleep(GIVE_WAY_S)

    def _cancel(self, call: PendingCall, on_answer: Callable[[Answer], object] | None, *, waits: bool) -> None:
        if self._process.alive or not waits:  # otherwise no thread is left to wait for the outcome
            super()._cancel(call, on_answer, waits=waits)


def wait(call: PendingCall, most_s: float) -> bool:
    """Replace `long_waits._wait`, for simulations whose clients sleep there."""
    client: Any = runtime.client()
    if call.wake.locked():
        client._process.sleep(most_s, call.wake)
    return bool(call.wake.acquire(False))


class Process(SimulatedClient):
    """A process that runs functions which use `dthreading` as any program does.

    Args:
        undone: called for each call that its thread assumes had no effect, because it retries or was told so.
        keep_locks: the setting of that name.

    """

    def __init__(
        self, undone: Callable[[PendingCall], None], *arguments: Any, keep_locks: bool = False, **named: Any
    ) -> None:
        super().__init__(*arguments, **named)
        self.undone = undone
        settings = Settings(
            servers=("simulated:1",), namespace="simulated", lease=self._ttl_ms / 1000, keep_locks=keep_locks
        )
        self._service = _Service(self, settings, self._call_service)
        self.waits = _Waits(self._service)
        self._called = False
        """Whether an iteration of the service thread is scheduled."""
        self._periodic_tasks_at = NEVER
        self._lost = 0
        """How many sessions have been replaced by another."""
        self._strands: list[VirtualThread] = []
        self._running: VirtualThread | None = None
        self._threads_stand_until_us = 0
        self.stood_still_s = 0.0
        """The total time that it was paused."""
        # This process's own values of the product's process-wide globals.
        self._own: dict[tuple[Any, str], Any] = {
            (config, "_bound"): settings,
            (records, "_known"): type(records._known)(),
            (threads, "_tokens"): self._kernel.tokens,
            (slow_keepers, "ask_any"): lambda *_: (),  # it would open a real connection
            (runtime, "_clients"): {OWN_GROUP: _Client(self, settings, self._service)},
        }

    def describe_itself(self) -> None:
        """Have its sessions send notes with its name, and its age from now on. To be called before its first call."""
        began = self.now()

        def note() -> Note:
            return Note(self.name, age_ms=int(1000 * (self.now() - began)))

        self.send_notes(note)
        self._service.note = note

    # --- for programs

    def sleep(self, seconds: float, wake: _thread.LockType | None = None) -> None:
        """Sleep for `seconds` by this process's clock (forever if negative), or until `wake` is released."""
        strand = self.thread()
        if seconds >= 0:
            self._kernel.at(int(seconds * 1e6 / self._rate) + 1, self._go_on_with, strand, strand.turn)
        strand.awaits = wake
        strand.yield_to_threads()

    def thread(self) -> VirtualThread:
        """Return the calling thread.

        Raises:
            Gone: its process has already ended.

        """
        if not self.alive:
            raise Gone
        assert self._running is not None
        return self._running

    def run(self, program: Callable[[], object], number: int) -> None:
        """Start a thread with that number."""

        def begin() -> None:
            threads.rename(number)
            program()

        strand = VirtualThread(begin)
        self._strands.append(strand)
        self._kernel.at(0, self._go_on_with, strand, strand.turn)

    @property
    def finished(self) -> bool:
        return not self._strands

    @property
    def losses(self) -> int:
        """How many sessions it has lost, by its own clock."""
        session = self.session
        return self._lost + (session.over or (session.id != 0 and not session.settle_lease(self.now())))

    @property
    def known_losses(self) -> int:
        """The losses that its service thread has noticed. A new call uses the session after those."""
        return self._lost + self.session.over

    def forget(self, target: Target) -> None:
        """Detach from an object, as if its last proxy had been collected."""
        self._service.detach(target)

    def saw(self, what: str) -> None:
        """Count a coverage event."""
        self._kernel.seen[what] += 1

    # --- failures

    def pause(self, span_us: int) -> None:
        self._threads_stand_until_us = max(self._threads_stand_until_us, self._kernel.now_us + span_us)
        self.stood_still_s += span_us / 1e6
        super().pause(span_us + self._rng.choice(LATE_US))

    def end(self) -> None:
        """End all its threads."""
        self.alive = False
        strands, self._strands = self._strands, []
        with self._in_place():
            for strand in strands:
                strand.end()
            records.forget_all()

    def _die(self, *, heard: bool) -> None:
        super()._die(heard=heard)
        self.end()

    # --- its threads

    @contextlib.contextmanager
    def _in_place(self) -> Iterator[None]:
        """Install this process's values of the product's globals."""
        former = {(module, name): getattr(module, name) for module, name in self._own}
        for (module, name), value in self._own.items():
            setattr(module, name, value)
        try:
            yield
        finally:
            for (module, name), value in former.items():
                setattr(module, name, value)

    def _go_on_with(self, strand: VirtualThread, turn: int) -> None:
        if strand.turn != turn or strand.over or not self.alive:
            return
        still_us = self._threads_stand_until_us - self._kernel.now_us
        if still_us > 0:
            self._kernel.at(still_us, self._go_on_with, strand, turn)
            return
        self._running = strand
        with self._in_place():
            strand.go_on()
        if strand.over:
            self._strands.remove(strand)
        self._let_woken_run()

    def _receive(self, *arguments: Any) -> None:
        with self._in_place():  # the reply that reports a deletion looks for this process's holds
            super()._receive(*arguments)

    def _tell_news(self) -> None:
        self._service.wake_callers()
        self._let_woken_run()

    def _let_woken_run(self) -> None:
        for strand in self._strands:
            if strand.awaits is not None and not strand.awaits.locked():
                strand.awaits = None
                self._kernel.at(evenly(self._rng, *SWITCH_US), self._go_on_with, strand, strand.turn)

    # --- its service thread

    def _call_service(self) -> None:
        if self.alive and not self._called:
            self._called = True
            self._kernel.at(evenly(self._rng, *SWITCH_US), self._serve)

    def _serve(self) -> None:
        if not self._defer(self._serve):
            self._called = False
            self._wake()

    def _wake(self) -> None:
        if not self.alive or self._paused:
            return
        now = self.now()
        with self._in_place():
            former, self.session = self.session, self._service.do_due_work(now) or self.session
        self._lost += former is not self.session
        self.line.tend(self.session, now)
        self._tell_news()
        self.line.flush()
        self._plan(now)
        if self._service.has_requests():  # the real thread does not sleep then
            self._call_service()
        if self._periodic_tasks_at <= now:
            self._periodic_tasks_at = NEVER
        if self._service.periodic_tasks_at < self._periodic_tasks_at:
            self._periodic_tasks_at = self._service.periodic_tasks_at
            self._kernel.at(int((self._periodic_tasks_at - now) * 1e6 / self._rate) + 1_000, self._call_service)
