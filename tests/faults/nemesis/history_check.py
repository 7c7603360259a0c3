# SPDX-License-Identifier: Apache-2.0
"""Checks the nemesis clients' histories against the documentation alone.

Each history must have an order that explains it, and no waiter that could proceed may be left. An error about the
group must be one that docs/guarantees.md and docs/errors.md allow for that call.
"""

from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from dthreading.testing.history import History
from dthreading.testing.history.linearizability import Verdict, describe
from dthreading.testing.history.recorded import SESSION_ENDED, UNDO, Call
from dthreading.testing.resource import Resource
from tests.faults.nemesis import coroutines
from tests.faults.nemesis.transactions import acknowledged_jobs

OF_THE_GROUP: Final = frozenset({"LockLost", "OutcomeUnknown", "GroupUnreachable", "ObjectGone", "InternalError"})

UNREACHABLE: Final = "GroupUnreachable"
"""Raised by a non-blocking call when no replica has answered for one lease."""

PROMISED: Final[dict[str, frozenset[str]]] = {
    # The rows of the table in guarantees.md. A call that is retried in a new session raises nothing.
    **dict.fromkeys(("acquire", "get", "join", "locked", "is_set", "qsize", "value"), frozenset()),
    **dict.fromkeys(("release", "notify", "notify_all"), frozenset({"LockLost"})),
    **dict.fromkeys(("put", "set", "clear", "reset", "abort"), frozenset({"OutcomeUnknown"})),
    "task_done": frozenset({"LockLost", "OutcomeUnknown"}),
    "wait": frozenset(),
    # Methods of user classes.
    **dict.fromkeys(("add", "push", "pop", "lead", "resign"), frozenset({"OutcomeUnknown"})),
}

BY_KIND: Final[dict[tuple[str, str], frozenset[str]]] = {
    ("RLock", "acquire"): frozenset({"LockLost"}),  # for the thread that holds it
    ("Semaphore", "release"): frozenset({"LockLost", "OutcomeUnknown"}),
    ("BoundedSemaphore", "release"): frozenset({"LockLost", "OutcomeUnknown"}),
    ("Condition", "wait"): frozenset({"LockLost"}),
}


class CheckResult:
    """The result of checking a run."""

    def __init__(self) -> None:
        self.calls = 0
        self.told: Counter[str] = Counter()
        """How often each error about the group was raised."""
        self.writes = 0
        self.refused = 0
        self.jobs = 0
        """How many jobs went through the pipeline of transactions."""
        self.awaited = 0
        """How many changes of coroutines were checked against what their tasks were told."""
        self.undecided: list[str] = []
        self.faults: list[str] = []

    def __str__(self) -> str:
        told = ", ".join(f"{count} {what}" for what, count in self.told.most_common()) or "no error of the group"
        return (
            f"{self.calls} calls, {len(self.faults)} faults, {len(self.undecided)} objects undecided, {self.writes}"
            f" guarded writes and {self.refused} refused, {self.jobs} jobs in transactions, {self.awaited} changes of"
            f" coroutines; {told}"
        )


def check_histories(folder: Path) -> CheckResult:
    """Check all histories recorded in a folder."""
    result = CheckResult()
    histories = [History.from_journal(path) for path in sorted(folder.glob("*.journal"))]
    for history in histories:
        result.calls += sum(call.operation not in {SESSION_ENDED, UNDO} for call in history.calls)
        for kind, call in _errors(history):
            result.told[f"{call.value} by {kind}.{call.operation}"] += 1
            if not _is_promised(kind, call):
                result.faults.append(f"no document promises that {kind}.{call.operation} raises {call.value}: {call}")
        history.calls = [call for call in history.calls if not _has_not_happened(call)]
    merged = History.merged(histories)
    for name in merged._searched_objects():  # separately, so that one violation does not hide another
        calls, finding = merged.judge(name, settled=True)
        if finding.verdict is Verdict.VIOLATION:
            result.faults.append(describe(name, merged.objects[name], calls, finding))
        elif finding.verdict is Verdict.UNDECIDED:
            result.undecided.append(f"{name} ({len(calls)} calls)")
    for path in sorted(folder.glob("store *")):
        store = Resource(path, 0)
        result.writes += store.writes
        result.refused += store.refused
        if store.read() != store.writes:
            result.faults.append(f"{path.name}: {store.writes} writes have counted to {store.read()}")
        try:
            store.check()
        except AssertionError as fault:
            result.faults.append(str(fault))
    result.jobs = len(acknowledged_jobs(folder))
    for report in coroutines.reports(folder):
        result.awaited += 1
        if report.result != coroutines.RETURNED:
            result.told[f"{report.result} by a coroutine's {report.change}"] += 1
    result.faults += [path.read_text() for path in sorted(folder.glob("*.failure"))]
    return result


def _errors(history: History) -> Iterator[tuple[str, Call]]:
    for call in history.calls:
        if type(call.value) is str and call.value in OF_THE_GROUP:
            yield history.objects[call.object][0], call


def _has_not_happened(call: Call) -> bool:
    """Return whether GroupUnreachable means that the call had no effect. An undone grant may have been visible."""
    return call.value == UNREACHABLE and call.operation not in {"acquire", "get"}


def _is_promised(kind: str, call: Call) -> bool:
    if call.value != UNREACHABLE:
        return call.value in BY_KIND.get((kind, call.operation), PROMISED[call.operation])
    match call.operation:
        case "wait" | "join" | "pop" | "lead" | "notify" | "notify_all":
            return False
        case "release":
            return "Semaphore" in kind
        case "acquire" | "get":  # with a timeout, it raises once the group has been down for a lease
            return not call.argument(0, True) or call.argument(1, None) not in {None, -1}
        case "put":
            return kind == "SimpleQueue" or not call.argument(1, True)  # a SimpleQueue is never full
    return True
