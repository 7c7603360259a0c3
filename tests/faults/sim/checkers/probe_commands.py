# SPDX-License-Identifier: Apache-2.0
"""Commands for the state probe: anything that a client or a leader could send next.

They are drawn from the state's contents, so that they hit existing objects. Late, duplicate and stale commands
are preferred.
"""

import random
from collections.abc import Callable
from typing import Any

from dthreading.wire import messages as wire
from dthreading.wire.kinds.containers import WITHOUT_TTL, pack_strings
from dthreading.wire.kinds.primitives import HOLD, SIGNAL, UNOWNED
from dthreading.wire.messages import exit_note
from replicas.machine import log_commands
from replicas.paxos.values import Ballot
from tests.faults.sim.checkers.models.base import Model
from tests.faults.sim.checkers.models.containers import Dict
from tests.faults.sim.checkers.models.locks import Condition, Lock, ReadWriteLock
from tests.faults.sim.checkers.models.queues import SimpleQueue
from tests.faults.sim.checkers.models.reference import Reference, Session
from tests.faults.sim.checkers.models.signals import Barrier, Semaphore
from tests.faults.sim.checkers.models.user_classes import Object
from tests.faults.sim.classes import DATA, DEPOT

__all__ = ["Queries"]


class Queries:
    """Draws random commands that fit the current state."""

    def __init__(self, reference: Reference, rng: random.Random) -> None:
        self._reference = reference
        self._rng = rng
        self._takers = random.Random(0)
        self._kinds: dict[Callable[[int, Session], Any], float] = {
            self._calls: 10.0,
            self._withdraws: 4.0,
            self._acknowledges: 3.0,
            self._expires: 1.5,
            self._detaches: 1.0,
            self._resumes: 1.0,
            self._opens: 0.3,
            self._closes: 0.3,
            self._resets: 1.0,
            self._leads: 0.7,
        }
        if any(isinstance(model, Dict) for model in reference.objects.values()):
            self._kinds[self._times] = 3.0

    def draw(self) -> Any:
        """Return a command, a new ballot in force, or None if nothing fits."""
        sessions, rng = self._reference.sessions, self._rng
        if not sessions:
            return None
        busy = [id for id, session in sessions.items() if session.has or session.waits]
        session = rng.choice(busy if busy and rng.random() < 0.7 else [*sessions])
        (kind,) = rng.choices([*self._kinds], [*self._kinds.values()])
        return kind(session, sessions[session])

    # --- of clients

    def _call_slot(self, session: Session) -> tuple[int, int]:
        """Return a call slot of the session and its latest call number, preferring one with an unfinished call."""
        open_ones = [
            index for index, call_slot in session.call_slots.items() if call_slot.waiting or call_slot.handed_by
        ]
        some = open_ones if open_ones and self._rng.random() < 0.7 else [*session.call_slots]
        index = self._rng.choice(some) if some else 0
        return index, session.call_slots[index].number if some else 0

    def _about(self, number: int) -> int:
        """Return that call number, or that of an earlier or later call."""
        return max(0, number + self._rng.choice((0, 0, 0, -1, -1, 1)))

    def _withdraws(self, id: int, session: Session) -> Any:
        index, number = self._call_slot(session)
        return wire.Withdraw(id, index, self._about(number), self._rng.random() < 0.6)

    def _acknowledges(self, id: int, session: Session) -> Any:
        call_slots = [self._call_slot(session) for _ in range(self._rng.choice((1, 1, 2)))]
        return wire.Acknowledge(id, tuple((index, self._about(number)) for index, number in call_slots))

    def _detaches(self, id: int, session: Session) -> Any:
        return wire.Detach(id, self._rng.choice([*session.handles] or [1]))

    def _resumes(self, id: int, session: Session) -> Any:
        return wire.Resume(id, session.nonce if self._rng.random() < 0.8 else b"another")

    def _opens(self, id: int, session: Session) -> Any:
        return wire.Open(session.nonce, 2_000, self._rng.choice([*session.namespaces]), "")

    def _closes(self, id: int, session: Session) -> Any:
        return exit_note(id) if session.has and self._rng.random() < 0.3 else wire.Close(id)

    # --- of leaders

    def _ballot(self) -> tuple[int, int]:
        """Return the ballot in force, or an earlier or later one."""
        round, replica = self._reference.in_force
        return max(0, round + self._rng.choice((0, 0, 0, 0, -1, 1))), replica

    def _times(self, *_: object) -> Any:
        now_us = self._reference.now_us + self._rng.choice((1, 300_000))
        round, replica = self._reference.in_force
        return log_commands.Time(now_us, 0, 0, 1, 0, self._about(round), replica, self._rng.random() < 0.9)

    def _expires(self, id: int, session: Session) -> Any:
        return log_commands.Expire(id, max(0, session.epoch + self._rng.choice((0, 0, 0, -1, 1))), *self._ballot())

    def _resets(self, id: int, session: Session) -> Any:
        namespace, epoch = self._rng.choice([*self._reference.members.items()])
        return log_commands.Reset(namespace, max(0, epoch + self._rng.choice((0, 0, 0, -1, 1))), *self._ballot())

    def _leads(self, id: int, session: Session) -> Any:
        return Ballot(*self._ballot())

    # --- calls

    def _calls(self, id: int, session: Session) -> Any:
        handles = {handle: meant for handle, meant in session.handles.items() if isinstance(meant, Model)}
        if not handles or self._rng.random() < 0.15:
            return self._attaches(id, session)
        rng = self._rng
        handle = rng.choice([*handles])
        model = handles[handle]
        if rng.random() < 0.5:
            free = [index for index, call_slot in session.call_slots.items() if call_slot.waiting is None]
            index = rng.choice(free) if free else 200
        else:
            index = rng.choice([*session.call_slots, 200, 201])
        known = session.call_slots.get(index)
        number = (known.number if known is not None else 0) + rng.choice((1, 1, 1, 1, 2, 0))
        if rng.random() < 0.05 and model.reads:
            operation, arguments = rng.choice(model.reads), model.read_with
        else:
            asked = self._operation(model, session)
            if asked is None:
                return self._attaches(id, session)
            operation, arguments = asked
        return wire.Call(id, index, max(number, 1), handle, operation, arguments, rng.random() < 0.5)

    def _attaches(self, id: int, session: Session) -> Any:
        """Return an attachment to an existing object."""
        rng, objects = self._rng, self._reference.objects
        if not objects:
            return None
        model = rng.choice([*objects.values()])
        handle = session.handle_top + rng.choice((1, 1, 1, 2, 0))
        return wire.Attach(id, handle, *model.key, model.kind, model.arguments, model.lifetime, rng.random() < 0.7)

    def _thread(self, model: Model, session: Session) -> int:
        """Return a thread, usually one that holds or waits for this object."""
        rng = self._rng
        threads = [waiting.thread for line in model.lines for waiting in line]
        if isinstance(model, Lock) and model.holder is not None:
            threads += [model.holder[1]] * 3
        if isinstance(model, ReadWriteLock):
            threads += [one.thread for one in model.inside]
        if isinstance(model, SimpleQueue):
            threads += [handed.thread for handed in model.handed]
        return rng.choice(threads) if threads and rng.random() < 0.8 else rng.randint(1, 9)

    def _fence(self, lock: Lock) -> int | None:
        """Return the current fence, another one, or None."""
        rng = self._rng
        return rng.choice((lock.fence, lock.fence, lock.fence, None, rng.randint(0, self._reference.fence + 1)))

    def _operation(self, model: Model, session: Session) -> tuple[str, tuple[Any, ...]] | None:
        rng, thread = self._rng, self._thread(model, session)
        waits = rng.random() < 0.6
        match model:
            case Condition():
                return self._of_condition(model, session, waits)
            case Lock():
                return rng.choice(self._of_lock(model, thread, waits))
            case ReadWriteLock():
                release = ("release", (rng.choice([0, *(one.fence for one in model.inside)]),))
                return rng.choice((("acquire", (waits, thread, rng.random() < 0.4)), release))
            case Semaphore() if self._reference.machine_version >= 8 and rng.random() < 0.4:
                return ("acquire_permits", (waits, thread, rng.choice((1, 2, 3)), rng.choice((HOLD, SIGNAL, UNOWNED))))
            case Semaphore() if self._reference.machine_version >= 12 and rng.random() < 0.3:
                labels = [self._reference.sessions[holder].label for holder in model.taken]
                return ("release_held", (rng.choice((1, 1, 2)), rng.choice(["", *labels]).rpartition(" ")[2]))
            case Semaphore():
                release = ("release", (rng.choice((1, 1, 2, 3)), *self._taker()))
                return rng.choice((("acquire", (waits, thread)), release))
            case Barrier():
                is_by_thread = not waits and self._reference.machine_version >= 11
                report = ("fail_action", (thread,)) if is_by_thread else ("action_done", (waits,))
                late = rng.choice((report, ("abort", ()), ("reset", ())))
                return ("wait", (rng.random() < 0.3, thread)) if rng.random() < 0.6 else late
            case SimpleQueue():
                return rng.choice(self._of_queue(model, thread, waits))
            case Dict():
                return rng.choice(self._of_container(model, thread))
            case Object():
                asked = (("put", [thread]), ("take", []), ("spoil", [thread]))
                asked = asked if model.arguments[0] == DEPOT.name else (("meet", []), ("lease", []))
                name, values = rng.choice(asked)
                return "call", (name, DATA.dumps(values), waits)
            case _:
                return rng.choice((("set", ()), ("clear", ()), ("wait", (thread,))))

    def _taker(self) -> tuple[int, ...]:
        """Return the session that took an item: its own, another, none, or one that has ended or never existed."""
        rng = self._takers
        return () if rng.random() < 0.5 else (rng.choice((0, 1 << 40, *self._reference.sessions)),)

    def _of_lock(self, lock: Lock, thread: int, waits: bool) -> list[tuple[str, tuple[Any, ...]]]:
        fence = self._fence(lock)
        if lock.kind == "Lock":
            return [("acquire", (waits, thread)), ("release", (fence,))]
        depth = self._rng.randint(1, 3)
        saves = [("release_save", (thread, fence)), ("acquire_restore", (thread, depth))]
        return [("acquire", (waits, thread)), ("release", (fence, thread)), *saves]

    def _of_container(self, container: Dict, thread: int) -> list[tuple[str, tuple[Any, ...]]]:
        rng = self._rng
        key = rng.choice([b"probe", *(entry.key for entry in container.entries)])
        version = rng.choice([0, container.version, *(entry.version for entry in container.entries)])
        index, expected = rng.randint(-3, 3), rng.choice((None, version))
        place = index if container.is_sequence or rng.random() < 0.2 else key
        batch = pack_strings([key, b"probe"])
        asked: list[tuple[str, tuple[Any, ...]]] = [
            ("store", (place, b"probe", WITHOUT_TTL if expected is None and index > 0 else expected)),
            ("remove", (place, True, expected)),
            ("entry", (place, True)),
            ("changed", (rng.choice((key, None)), version, thread)),
            ("update", (batch, rng.random() < 0.3)),
            ("cut", (index, None)),
        ]
        if container.is_sequence:
            asked.append(("splice", (index, rng.randint(-3, 3), batch, expected)))
        if self._reference.machine_version >= 5:
            asked += [
                ("key_turn", (key, thread)),
                ("whole_turn", (100, thread)),
                ("end_turn", (rng.choice((key, None)),)),
            ]
            asked.append(("thin", (index, None, rng.choice((2, -2)), expected)))
        if self._reference.machine_version >= 5 and not container.is_sequence:
            ttl_us = rng.choice((None, 0, 300_000))
            asked += [("store_for", (key, ttl_us or 0, b"probe", expected)), ("touch", (key, ttl_us))]
            asked += [("increment", (key, b"m\1", ttl_us)), ("discard", (pack_strings([key, b""]), expected))]
        return asked

    def _of_condition(self, condition: Condition, session: Session, waits: bool) -> tuple[str, tuple[Any, ...]] | None:
        namespace, name, _ = condition.arguments
        lock = self._reference.objects.get((namespace, name))
        handles = [handle for handle, meant in session.handles.items() if meant is lock]
        if not isinstance(lock, Lock) or not handles:
            return None
        thread, fence = self._thread(lock, session), self._fence(lock)
        if waits:
            return "wait", (handles[0], thread, fence)
        return "notify", (handles[0], thread, self._rng.choice((1, 1, 2, -1, 0)), fence)

    def _of_queue(self, queue: SimpleQueue, thread: int, waits: bool) -> list[tuple[str, tuple[Any, ...]]]:
        rng = self._rng
        priority = rng.randrange(4) if queue.kind == "PriorityQueue" else None
        item = b"probe %d" % rng.getrandbits(16)
        asked: list[tuple[str, tuple[Any, ...]]] = [("put", (waits and queue.counts, item, priority, thread))] * 3
        asked += [("get", (waits, thread))] * 3
        if queue.counts:
            asked += [("task_done", (thread, *self._taker()))] * 2 + [("join", (thread,)), ("shutdown", (waits,))]
            asked.append(("set_maxsize", (rng.choice((0, 1, 2, 5)),)))
        return asked
