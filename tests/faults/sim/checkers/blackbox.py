# SPDX-License-Identifier: Apache-2.0
"""Feeds threads' calls and results to the black-box history checker of `dthreading.testing`.

That checker trusts nothing of the product. From the log it learns only the earliest time at which a session may
have ended. It costs more than all other checks together, so it checks one object per simulation, chosen by the
seed, and gives up early: see the limits below.
"""

from itertools import repeat
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.session.calls import PendingCall
from dthreading.testing.history import History
from dthreading.testing.history.linearizability import Verdict, beginning, describe, search
from dthreading.testing.history.models import MODELS
from dthreading.testing.history.recorded import Call, Outcome
from dthreading.wire.identifiers import TEMPORARY
from dthreading.wire.kinds.queue_items import cut, sizes_of
from dthreading.wire.kinds.queue_rules import FAILED_SUFFIX
from dthreading.wire.messages import Lifetime, Status
from tests.faults.sim.core.kernel import Kernel

if TYPE_CHECKING:
    from dthreading._client.session.core import ClientSession
    from tests.faults.sim.clients.client import Ask, SimulatedClient

CALLS_MAX: Final = 200
"""The most calls recorded for one object. Any prefix of a linearizable history is linearizable."""

CONFIGURATIONS_MAX: Final = 4_000
"""About 50 ms of search. Beyond that the result is undecided, which is counted."""

ERRORS: Final = {
    "runtime": "RuntimeError",
    "value": "ValueError",
    "full": "Full",
    "empty": "Empty",
    "shutdown": "ShutDown",
    "tasks_lost": "TasksLost",
}

UNKNOWN: Final = frozenset({"lock_lost", "gone", "broken"})
"""Errors that a single-process model does not know. A call that raises one has no effect."""

NAMESPACE: Final = "simulated"
"""The namespace of the checked objects. Other namespaces reuse the same names."""

OPERATIONS: Final = {
    "Lock": {"acquire", "release", "locked"},
    "BoundedSemaphore": {"acquire", "release", "value"},
    "Semaphore": {"acquire", "release", "value"},
    "Event": {"set", "clear", "is_set", "wait"},
    "Condition": {"wait", "notify"},
    "Queue": {"put", "get", "task_done", "join", "qsize", "set_maxsize", "shutdown"},
}
OPERATIONS["Queue"] |= {"put_many", "get_many", "tasks_done", "end_block", "put_back", "put_later", "put_many_later"}
OPERATIONS |= dict.fromkeys(("LifoQueue", "PriorityQueue", "SimpleQueue"), OPERATIONS["Queue"])
OPERATIONS["RLock"] = OPERATIONS["Lock"]


class BlackBox:
    """The histories of a simulation's objects."""

    def __init__(self, kernel: Kernel) -> None:
        self.kernel = kernel
        self.history = History("the simulation")
        self._calls: dict[PendingCall, Call] = {}
        self._counts: dict[str, int] = {}
        self._sessions: dict[str, ClientSession] = {}
        self._over: set[ClientSession] = set()
        self._cut: dict[str, int] = {}
        """For each object whose history was truncated, the position at which it ends."""
        self._left_out: set[str] = set()
        self._items: dict[bytes, Any] = {}

    # --- what happens

    def asks(self, client: SimulatedClient, thread: str, ask: Ask, call: PendingCall) -> None:
        """Record the start of a call."""
        self._watch_session(client)
        name = self._object(ask)
        if name is None:
            return
        root = ask.others[0].name if ask.others else name
        count = self._counts[root] = self._counts.get(root, 0) + 1
        if count > CALLS_MAX or ask.operation == "put_back":  # which is no call of a user
            # Results from here on may depend on calls that are not recorded.
            self._cut.setdefault(root, next(self.history._positions))
            return
        operation, arguments = self._as_user(ask)
        self._calls[call] = self.history.invoke(client.name, name, operation, arguments, thread=thread)

    def hears(self, ask: Ask, call: PendingCall, copy: PendingCall | None = None) -> None:
        """Record the end of a call. One that was answered early is in progress until its `copy` has ended."""
        recorded = self._calls.get(call)
        call = copy or call
        if recorded is None:
            return
        if call.lost or call.call_slot is None:
            self.history.unknown(recorded)  # if it was never sent, Empty only means a timeout
        elif call.status == Status.ERROR:
            code = call.value[0]
            is_refused_as_temporary = code == "mismatch" and ask.target.name in self._left_out
            if code in UNKNOWN or is_refused_as_temporary:
                self.history.unknown(recorded)
            else:
                # Like `raised`, but in the call's session, since its client may already have a new one.
                recorded.value = ERRORS[code]
                self.history._end(recorded, Outcome.RAISED, None, recorded.session)
        else:
            self.history.returned(recorded, self._as_told(ask, call.value), session=recorded.session)

    def abandons(self, ask: Ask, call: PendingCall) -> None:
        """Record that a call's thread was interrupted, perhaps after the answer arrived. Any grant is undone."""
        recorded = self._calls.get(call)
        if recorded is None:
            return
        recorded.returned, recorded.value = None, None
        if ask.policy.hands_out:
            self.history.gave_up(recorded)
        else:
            self.history.unknown(recorded)

    def _watch_session(self, client: SimulatedClient) -> None:
        known = self._sessions.get(client.name)
        if known is not client.session:
            if known is not None:
                self._session_over(client.name, known)
            self._sessions[client.name] = client.session

    def ended(self, session: int) -> None:
        """Record that the log has ended a session."""
        for name, known in self._sessions.items():
            if known.id == session:
                self._session_over(name, known)

    def _session_over(self, name: str, session: ClientSession) -> None:
        if session not in self._over:
            self._over.add(session)
            self.history.session_lost(name)

    # --- translation for the models

    def _object(self, ask: Ask) -> str | None:
        target = ask.target
        name, kind = target.name, target.kind
        if target.namespace != NAMESPACE:
            return None  # some calls name it by its call site and it is reset, so the history would be incomplete
        if ask.operation not in OPERATIONS.get(kind, ()) or target.lifetime != Lifetime.NAMED:
            if target.flags & TEMPORARY:
                self._left_out.add(name)  # it may be reset, also for those who open it by its name alone
            if kind == "RLock":
                self._left_out.add(name)  # its release_save calls would be missing
            if kind.endswith("Queue") and ask.operation in {"clear", "fail_block", "get_in_block", "retry_failed"}:
                self._left_out.add(name)  # only the reference checks these
            return None
        if name.endswith(FAILED_SUFFIX):
            return None  # its items are not put by calls
        arguments = target.arguments
        if kind == "Condition":
            lock = ask.others[0]
            self.history.declare(lock.name, lock.kind)
            arguments = (lock.name,)
        elif kind == "Semaphore" and not arguments[0]:
            return None  # it is recreated when it is unused and back in its initial state
        self.history.declare(name, kind, *arguments)
        return name

    def _as_user(self, ask: Ask) -> tuple[str, tuple[Any, ...]]:
        """Translate an operation into the call that a user of `threading` makes."""
        kind, arguments = ask.target.kind, ask.arguments
        delay = (arguments[-1] / 1e6,) if ask.operation.endswith("_later") else ()
        match ask.operation:
            case "acquire":
                never = -1 if kind in {"Lock", "RLock"} else None
                return "acquire", (arguments[0], never if ask.timeout is None else ask.timeout)
            case "release":
                return "release", () if kind == "RLock" else arguments[:1]
            case "wait":
                return "wait", (ask.timeout,)
            case "notify":
                return ("notify_all", ()) if arguments[2] == -1 else ("notify", (arguments[2],))
            case "put" | "put_later":
                return "put", (self._item(kind, arguments[1], arguments[2]), arguments[0], ask.timeout, *delay)
            case "put_many" | "put_many_later":
                waits, sizes, bodies, priorities, *_ = arguments
                pairs = zip(cut(bodies, sizes_of(sizes)), priorities or repeat(None), strict=False)
                return "put_many", ([self._item(kind, *pair) for pair in pairs], waits, ask.timeout, *delay)
            case "get_many":
                waits, _, most, block = arguments
                return (
                    ("tasks", (most, waits, ask.timeout, block)) if block else ("get_many", (most, waits, ask.timeout))
                )
            case "tasks_done":
                return "task_done", arguments[2:]
            case "end_block":
                block, _, is_done = arguments
                return "end_tasks", (block, is_done)
            case "get":
                return "get", (arguments[0], ask.timeout)
            case "task_done" | "join":
                return ask.operation, ()
        return ask.operation, arguments

    def _item(self, kind: str, body: bytes, priority: Any) -> Any:
        item = self._items[body] = body if kind != "PriorityQueue" else (priority, frozenset([body]))
        return item

    def _as_told(self, ask: Ask, value: Any) -> Any:
        match ask.target.kind, ask.operation:
            case "RLock", "acquire":
                return value if value is False else value[0]
            case "RLock", "release":
                return None
            case "Condition", "wait":
                return value[0]
            case _, "get":
                return self._items.get(value, value)
            case _, "get_many":
                sizes, bodies = value
                return [self._items.get(body, body) for body in cut(bodies, sizes_of(sizes))]
            case _, "put_many" | "put_many_later":
                count, code = value
                return count, ERRORS.get(code)
            case _, "join":
                return None
        return value

    # --- checks

    def judge(self, name: str) -> Verdict:
        """Check that an object's history is linearizable, and raise AssertionError if it is not."""
        kind, arguments = self.history.objects[name]
        calls = self.history.calls_of(name)
        end = self._cut.get(name)
        if end is not None:
            calls = beginning(calls, end)
        finding = search(MODELS[kind](*arguments), calls, most=CONFIGURATIONS_MAX)
        if finding.verdict is Verdict.VIOLATION:
            raise AssertionError(describe(name, (kind, arguments), calls, finding))
        self.kernel.seen[f"black box: {kind} {finding.verdict.value}"] += 1
        return finding.verdict

    def finish(self) -> None:
        """Check one object, selected by the seed."""
        names = [name for name, (kind, _) in self.history.objects.items() if kind != "Condition"]
        names = [name for name in names if name not in self._left_out]
        if names:
            self.judge(names[self.kernel.seed % len(names)])
