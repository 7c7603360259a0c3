# SPDX-License-Identifier: Apache-2.0
"""Converting objects of machine version 2: replaying their journals, and rebuilding their state from rows."""

from collections import Counter, defaultdict, deque
from pathlib import Path
from typing import Any

from replicas.classes.class_loader import LoadedProgram
from replicas.classes.library import Clock
from replicas.classes.worker import Worker
from replicas.classes.worker_messages import CallOutcome, Stored, Tag
from replicas.migration.legacy_rows import instance_from_rows
from tests.replicas.classes.harness import answers, call_message, stored_object

MAILBOX = """
import time
from dthreading.objects import when
class A:
    def __init__(self): self.items = []
    def put(self, item): self.items.append(item)
    def stamp(self): self.items.append(time.time())
    @when(lambda self: self.items)
    def get(self): return self.items.pop(0)
    def look(self): return self.items
"""

LOOK = 99


def call(number: int, method: str, *values: Any) -> tuple[Any, ...]:
    """A journal's entry for a call."""
    *_, fields = call_message(0, number, method, *values)
    return Tag.CALL, *fields


def waiting(number: int, method: str, *values: Any) -> tuple[Any, ...]:
    """A call that the log has as unanswered."""
    _, key, *payload, _ = call(number, method, *values)
    return key, tuple(payload)


def steps_after_loading(stored: Stored) -> list[Any]:
    """The steps of a worker that loads the object at the time 1000 and calls `look`."""
    worker = Worker(Clock(lambda: 1000.0), lambda *_: None)
    worker.step((Tag.LOAD, 1, 0, stored))
    worker.step(call_message(1, LOOK, "look"))
    return worker.take().steps


def items_after(folder: Path, *journal: tuple[Any, ...]) -> list[Any]:
    return answers(steps_after_loading(stored_object(MAILBOX, folder, journal=journal)))[LOOK]


def test_calls_are_replayed_at_their_original_times(tmp_path: Path) -> None:
    assert items_after(tmp_path, (Tag.TIME, 5000), call(1, "stamp"), (Tag.TIME, 7000), call(2, "stamp")) == [5, 7]


def test_waiting_call_resumes_unless_it_was_withdrawn(tmp_path: Path) -> None:
    assert items_after(tmp_path, call(1, "get"), call(2, "put", "a")) == []
    assert items_after(tmp_path, call(1, "get"), (Tag.GONE, (1, 0, 1)), call(2, "put", "a")) == ["a"]


def test_call_that_waited_before_journal_resumes(tmp_path: Path) -> None:
    _, key, method, arguments, *_ = call(1, "get")
    assert items_after(tmp_path, (Tag.WAITING, key, method, arguments), call(2, "put", "a"), call(3, "put", "b")) == [
        "b"
    ]


def test_reset_discards_earlier_state(tmp_path: Path) -> None:
    assert items_after(tmp_path, call(1, "put", "a"), (Tag.RESET,), call(2, "put", "b")) == ["b"]


def test_each_call_is_replayed_with_class_of_its_time(tmp_path: Path) -> None:
    former = stored_object(MAILBOX.replace("append(item)", "append(item.upper())"), tmp_path).program
    present = stored_object(MAILBOX, tmp_path).program
    journal = (Tag.CLASS, 1, former), call(1, "put", "a"), (Tag.CLASS, 1, present), call(2, "put", "b")
    assert items_after(tmp_path, *journal) == ["A", "b"]


def test_unanswered_call_in_journal_is_answered_and_not_repeated(tmp_path: Path) -> None:
    journal = call(1, "put", "a"), call(2, "put", "b"), call(3, "get")
    stored = stored_object(MAILBOX, tmp_path, journal=journal, waiting=[waiting(3, "get")])
    assert answers(steps_after_loading(stored)) == {3: "a", LOOK: ["b"]}


def test_call_still_at_guard_keeps_waiting(tmp_path: Path) -> None:
    stored = stored_object(MAILBOX, tmp_path, journal=[call(1, "get")], waiting=[waiting(1, "get")])
    assert [step for step, key, _ in steps_after_loading(stored) if key == (1, 0, 1)] == [CallOutcome.SENT_ON]


def rebuild(folder: Path, *rows: tuple[Any, ...]) -> Any:
    """The instance whose attribute `items` is the object in the first of these rows, which has the number 1."""
    loaded = LoadedProgram(stored_object(MAILBOX, folder).program, Clock(lambda: 0.0), dates=True)
    return instance_from_rows([("o", "app.A", "items", (1,)), *rows], loaded)


def test_rows_restore_containers_with_their_types(tmp_path: Path) -> None:
    rows = [("l", (2,), (3,), (4,)), ("+", (5,), ("t", 1, ("f", 2))), ("q", 2, "a"), ("s", 1), ("C", "a", 3)]
    items = rebuild(tmp_path, *rows, ("d", ("c", "list"), "key", None)).items
    assert items == [deque("a"), {1}, {"a": 3}, {"key": None}, (1, frozenset({2}))]
    assert [type(item) for item in items] == [deque, set, Counter, defaultdict, tuple]
    assert (items[0].maxlen, items[3].default_factory) == (2, list)


def test_rows_restore_shared_references_cycles_and_bound_methods(tmp_path: Path) -> None:
    mailbox = rebuild(tmp_path, ("l", (2,), (2,), (0,), ("M", (0,), "look")), ("m", "key", 1))
    first, second, owner, method = mailbox.items
    assert first is second
    assert owner is mailbox
    assert method() is mailbox.items
