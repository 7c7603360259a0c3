# SPDX-License-Identifier: Apache-2.0
"""What an entry of a host may do to an object; and objects whose class gets another text, or goes and comes back."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from dthreading.errors import ClassMismatch
from replicas.classes.host_messages import LEFT, Step
from replicas.classes.instance import BATCH_STEPS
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


def test_an_entry_counts_only_behind_the_state_that_it_names(tables: Tables) -> None:
    """A reset has come between, or a deposed leader's entry is chosen after all."""
    table = tables.attach()
    waits = tables.waits("first", table=table)
    before = tables.object("it").state
    tables.holds = True
    table.reset()
    answer = (Step.ANSWERED, (table.client.id, *waits.call), b"\x01")
    assert tables.do(entry(tables, answer, after=before)).ran[1] is False
    assert waits.waits
    assert tables.do(entry(tables, answer)).ran[1] is True
    assert not waits.waits


def test_an_entry_counts_only_if_all_whom_it_answers_still_wait(tables: Tables) -> None:
    """Else what was taken for one who has given up would be nobody's."""
    first, second = tables.waits("first"), tables.waits("first")
    tables.holds = True
    assert first.withdraw() is False
    answers = [(Step.ANSWERED, (one.client.id, *one.call), b"\x01") for one in (first, second)]
    assert tables.do(entry(tables, *answers)).ran[1] is False
    assert tables.do(entry(tables, (Step.UNCALLED, (*LEFT, 77), None))).ran[1] is False
    assert second.waits


def test_who_waits_when_a_class_cannot_take_over_hears_of_the_next_one(tables: Tables) -> None:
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


def test_a_state_that_does_not_fit_stays_for_the_next_text(tables: Tables) -> None:
    tables.say(tables.attach(), "fill", 3)
    tables.edit("", 2, TABLE.replace("Row", "Line"))
    with pytest.raises(ClassMismatch, match="its state does not fit the class any more"):
        tables.say(tables.attach(), "size")
    tables.edit("", 3)
    assert tables.say(tables.attach(), "size") == (3, 0)


def test_an_edited_class_gets_what_its_init_makes_besides(tables: Tables) -> None:
    tables.say(tables.attach(), "fill", 3)
    tables.edit(
        "def more(self): return self.total, len(self.rows)", 1, TABLE.replace("0, None", "0, None; self.total = 5")
    )
    assert tables.say(tables.attach(), "more") == (5, 3)


def test_a_class_that_comes_back_hears_who_has_left_meanwhile(tables: Tables) -> None:
    guest, other = tables.attach(), tables.attach()
    tables.say(guest, "fill", 3)
    tables.do(log_commands.Forget("n", tables.name))
    with pytest.raises(ClassMismatch, match="does not know the class"):
        other.reset()
    guest.client.close()
    tables.again()
    tables.edit("")
    assert tables.say(tables.attach(), "size") == (3, 1)


def test_a_function_that_is_kept_may_stand_in_another_line_of_the_next_text(tables: Tables) -> None:
    tables.say(tables.attach(), "keep")
    tables.edit("", 2, f"def other(): pass\n{TABLE}")
    assert tables.say(tables.attach(), "use") == [6, 4]


def test_who_is_sent_on_keeps_his_place_among_those_who_wait_there(tables: Tables) -> None:
    first, second = tables.waits("enter"), tables.waits("pass_on")
    tables.say(tables.attach(), "let", 1)
    tables.again()
    tables.say(tables.attach(), "let", 2)
    assert (first.waits, second.waits) == (False, True)


def test_a_guard_that_asks_who_calls_is_asked_for_each(tables: Tables) -> None:
    first, second = tables.waits("mine"), tables.waits("mine")
    tables.say(tables.attach(), "let", str(second.client.id))
    assert (first.waits, second.waits) == (True, False)


def test_all_go_on_though_they_fill_several_entries(tables: Tables) -> None:
    table = tables.attach()
    waits = [tables.waits("first", table=table) for _ in range(BATCH_STEPS + 50)]
    tables.say(table, "fill", 1)
    assert not any(one.waits for one in waits)


def test_the_next_leader_asks_a_guard_that_looks_at_the_clock(tables: Tables) -> None:
    waits = tables.waits("until", NOW_S + 5)
    tables.again()
    tables.go_on(2)
    assert waits.waits
    tables.go_on(4)
    assert tables.result(waits.outcome()) == NOW_S + 6


def test_who_waits_with_fewer_arguments_than_a_new_guard_looks_at_hears_that(tables: Tables) -> None:
    waits = tables.waits("first")
    tables.edit("@when(lambda self, n: n)\n    def first(self, n): pass", 2)
    with pytest.raises(TypeError, match=r"first\(\) takes other arguments"):
        waits.outcome()


@pytest.mark.parametrize("arguments", [b"\x90", b"\x05", b"\x81\x01\x02", b"\xc1"])
def test_a_call_with_other_arguments_is_refused_and_the_object_goes_on(tables: Tables, arguments: bytes) -> None:
    table = tables.attach()
    with pytest.raises(TypeError, match=r"fill\(\)"):
        table.call("fill", arguments)
    assert tables.say(table, "size") == (0, 0)


def test_a_guard_that_fails_is_an_error_of_its_own_call(tables: Tables) -> None:
    tables.edit("@when(lambda self: self.rows and 1 / self.open)\n    def odd(self): pass")
    waits = tables.waits("odd")
    assert tables.say(tables.attach(), "fill", 1) is None
    with pytest.raises(ZeroDivisionError):
        tables.result(waits.outcome())


def test_what_fails_by_itself_is_told_once_and_tried_again(tables: Tables, capsys: pytest.CaptureFixture[str]) -> None:
    tables.say(tables.attach(), "plan", NOW_S + 1)
    tables.go_on(1)
    entries = len(tables.log)
    for _ in range(5):
        tables.go_on(1)
    assert "KeyError: 'missing'" in tables.object("it").summary()["trouble"]
    assert capsys.readouterr().err.count("KeyError") == 1
    assert len(tables.log) == entries
