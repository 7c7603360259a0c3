# SPDX-License-Identifier: Apache-2.0
"""Which worker log entries apply to an object; objects whose class is edited, or removed and registered again."""

from pathlib import Path
from typing import Any

import pytest

from dthreading.errors import ClassMismatch
from replicas.classes.results import BATCH_STEPS
from replicas.classes.worker_messages import LEFT, CallOutcome
from replicas.machine import log_commands
from tests.replicas.classes.harness import NOW_S, Led, module_of
from tests.replicas.machine.harness import Handle

TABLE = """
import time
from dthreading.objects import at, caller, left, reads, then, when

class Row:
    def __init__(self, n): self.n = n

def double(n): return 2 * n

class Table:
    def __init__(self): self.rows, self.gone, self.open, self.due = {}, [], 0, None
    def fill(self, count):
        for n in range(count): self.rows[n] = Row(n)
    @when(lambda self: self.rows)
    def first(self): return min(self.rows)
    @left
    def _left(self, who): self.gone.append(who)
    @reads
    def size(self): return len(self.rows), len(self.gone)
    def now(self): return time.monotonic()
    def let(self, gate): self.open = gate
    @when(lambda self: self.open == 1)
    def enter(self): return then(self.pass_on)
    @when(lambda self: self.open == 2)
    def pass_on(self): self.open = 0
    @when(lambda self: self.open == caller())
    def mine(self): return "yours"
    @when(lambda self, moment: time.time() >= moment)
    def until(self, moment): return time.time()
    def keep(self): self.kept = [double, lambda n: n + 1]
    def use(self): return [one(3) for one in self.kept]
    def plan(self, due): self.due = due
    @at(lambda self: self.due)
    def _late(self): self.due = self.rows.pop("missing")
"""


class Tables(Led):
    def __init__(self, folder: Path) -> None:
        super().__init__()
        self._folder = folder
        self.edit("")

    def edit(self, more: str, version: int = 1, text: str = TABLE) -> None:
        self.bring(module_of(f"{text}    {more}\n", self._folder).Table, version)

    def waits(self, method: str, *values: Any, table: Handle | None = None) -> Any:
        return (table or self.attach()).parked("call", method, self.data.dumps([*values]))


@pytest.fixture
def tables(tmp_path: Path) -> Tables:
    return Tables(tmp_path)


def entry(tables: Tables, *steps: Any, after: Any = None) -> log_commands.Ran:
    known = tables.object("it")
    after = known.state if after is None else after
    return log_commands.Ran(known.number, after, (9, 9, 9), (), steps, b"", 0, True, 0, None, False, "")


def test_entry_for_stale_state_is_ignored(tables: Tables) -> None:
    """This happens after a reset, or when a deposed leader's entry is chosen after all."""
    table = tables.attach()
    waits = tables.waits("first", table=table)
    before = tables.object("it").state
    tables.holds = True
    table.reset()
    answer = (CallOutcome.ANSWERED, (table.client.id, *waits.call), b"\x01")
    assert tables.do(entry(tables, answer, after=before)).ran[1] is False
    assert waits.waits
    assert tables.do(entry(tables, answer)).ran[1] is True
    assert not waits.waits


def test_entry_answering_withdrawn_call_is_ignored(tables: Tables) -> None:
    """Otherwise the result taken for a caller that has given up would be lost."""
    first, second = tables.waits("first"), tables.waits("first")
    tables.holds = True
    assert first.withdraw() is False
    answers = [(CallOutcome.ANSWERED, (one.client.id, *one.call), b"\x01") for one in (first, second)]
    assert tables.do(entry(tables, *answers)).ran[1] is False
    assert tables.do(entry(tables, (CallOutcome.UNCALLED, (*LEFT, 77), None))).ran[1] is False
    assert second.waits


def test_failed_upgrade_keeps_state_and_waiters(tables: Tables) -> None:
    """An `upgrade` that fails changes nothing."""
    tables.say(tables.attach(), "let", 7)
    waits = tables.waits("first")
    tables.edit("def upgrade(self, old): self.open = 0; raise ValueError(old)", 2)
    with pytest.raises(ClassMismatch, match=r"its state is of version 1, and upgrade\(\) raised ValueError"):
        tables.say(tables.attach(), "size")
    tables.edit("def upgrade(self, old): self.rows[self.open] = Row(old)", 3)
    assert tables.result(waits.outcome()) == 7
    tables.again()
    assert tables.say(tables.attach(), "size") == (1, 0)


def test_incompatible_state_is_kept_for_next_class_version(tables: Tables) -> None:
    tables.say(tables.attach(), "fill", 3)
    tables.edit("", 2, TABLE.replace("Row", "Line"))
    with pytest.raises(ClassMismatch, match="its state does not fit the class any more"):
        tables.say(tables.attach(), "size")
    tables.edit("", 3)
    assert tables.say(tables.attach(), "size") == (3, 0)


def test_edited_class_gets_new_init_attributes(tables: Tables) -> None:
    tables.say(tables.attach(), "fill", 3)
    tables.edit(
        "def more(self): return self.total, len(self.rows)", 1, TABLE.replace("0, None", "0, None; self.total = 5")
    )
    assert tables.say(tables.attach(), "more") == (5, 3)


def test_reregistered_class_is_told_of_departed_clients(tables: Tables) -> None:
    guest, other = tables.attach(), tables.attach()
    tables.say(guest, "fill", 3)
    tables.do(log_commands.Forget("n", tables.name))
    with pytest.raises(ClassMismatch, match="does not know the class"):
        other.reset()
    guest.client.close()
    tables.again()
    tables.edit("")
    assert tables.say(tables.attach(), "size") == (3, 1)


def test_stored_function_survives_line_number_change(tables: Tables) -> None:
    tables.say(tables.attach(), "keep")
    tables.edit("", 2, f"def other(): pass\n{TABLE}")
    assert tables.say(tables.attach(), "use") == [6, 4]


def test_forwarded_call_keeps_its_wait_order(tables: Tables) -> None:
    first, second = tables.waits("enter"), tables.waits("pass_on")
    tables.say(tables.attach(), "let", 1)
    tables.again()
    tables.say(tables.attach(), "let", 2)
    assert (first.waits, second.waits) == (False, True)


def test_guard_using_caller_is_evaluated_per_waiter(tables: Tables) -> None:
    first, second = tables.waits("mine"), tables.waits("mine")
    tables.say(tables.attach(), "let", str(second.client.id))
    assert (first.waits, second.waits) == (True, False)


def test_waiters_spanning_several_entries_all_resume(tables: Tables) -> None:
    table = tables.attach()
    waits = [tables.waits("first", table=table) for _ in range(BATCH_STEPS + 50)]
    tables.say(table, "fill", 1)
    assert not any(one.waits for one in waits)


def test_new_leader_reevaluates_time_based_guard(tables: Tables) -> None:
    waits = tables.waits("until", NOW_S + 5)
    tables.again()
    tables.go_on(2)
    assert waits.waits
    tables.go_on(4)
    assert tables.result(waits.outcome()) == NOW_S + 6


def test_waiter_with_outdated_arguments_gets_type_error(tables: Tables) -> None:
    waits = tables.waits("first")
    tables.edit("@when(lambda self, n: n)\n    def first(self, n): pass", 2)
    with pytest.raises(TypeError, match=r"first\(\) takes other arguments"):
        waits.outcome()


@pytest.mark.parametrize("arguments", [b"\x90", b"\x05", b"\x81\x01\x02", b"\xc1"])
def test_call_with_wrong_arguments_leaves_object_usable(tables: Tables, arguments: bytes) -> None:
    table = tables.attach()
    with pytest.raises(TypeError, match=r"fill\(\)"):
        table.call("fill", arguments)
    assert tables.say(table, "size") == (0, 0)


def test_guard_error_fails_only_its_own_call(tables: Tables) -> None:
    tables.edit("@when(lambda self: self.rows and 1 / self.open)\n    def odd(self): pass")
    waits = tables.waits("odd")
    assert tables.say(tables.attach(), "fill", 1) is None
    with pytest.raises(ZeroDivisionError):
        tables.result(waits.outcome())


def test_result_of_scheduled_method_is_ignored(tables: Tables) -> None:
    """The result may have no truth value, like a NumPy array."""
    text = TABLE.replace('self.due = self.rows.pop("missing")', "self.due = None; self.fill(1); return self")
    tables.edit("def __bool__(self): raise ValueError", version=2, text=text)
    table = tables.attach()
    tables.say(table, "plan", NOW_S + 1)
    tables.go_on(1)
    assert tables.say(table, "size") == (1, 0)


def test_failing_scheduled_method_is_logged_once_and_retried(
    tables: Tables, capsys: pytest.CaptureFixture[str]
) -> None:
    tables.say(tables.attach(), "plan", NOW_S + 1)
    tables.go_on(1)
    entries = len(tables.log)
    for _ in range(5):
        tables.go_on(1)
    assert "KeyError: 'missing'" in tables.object("it").summary()["trouble"]
    assert capsys.readouterr().err.count("KeyError") == 1
    assert len(tables.log) == entries
