# SPDX-License-Identifier: Apache-2.0
"""The table in `tests/system/situations/rows` has a row for each public class, and a use of each public method."""

import inspect
import sys
from collections.abc import Iterator
from types import CodeType, FrameType
from typing import Any

import pytest

import dthreading
import dthreading.asyncio
import dthreading.futures
import dthreading.queue
from dthreading.objects import ready
from dthreading.testing import local
from tests.system.situations import trials
from tests.system.situations.rows import ROWS, SUBJECTS
from tests.system.situations.situations import SITUATIONS
from tests.system.situations.table import Row, Subject

PUBLIC_CLASSES = {
    f"{module.__name__}.{name}": cls
    for module in (dthreading, dthreading.queue, dthreading.asyncio, dthreading.futures, ready)
    for name in module.__all__
    if isinstance(cls := getattr(module, name), type)
    and cls.__module__.startswith("dthreading")
    and not issubclass(cls, BaseException | str)
    and cls is not dthreading.Group  # it only makes the others, and so has a situation instead of a row
}
OPERATORS = {
    f"__{name}__"
    for name in (
        *("getitem", "setitem", "delitem", "contains", "len", "iter", "aiter", "reversed", "call"),
        *("add", "iadd", "mul", "imul", "or", "ior", "ror", "eq", "enter", "aenter"),
    )
}
NOT_USES = {"name", "all_tasks_done", "mutex", "not_empty", "not_full"}
"""`name` makes no call, and the others hold nothing in the group. `test_mutex_view` interrupts them."""


def members(cls: type, *, is_async: bool) -> set[str]:
    """Return the public names of the class, and the operators that a row of its kind can use."""
    operators = (
        OPERATORS & {"__getitem__", "__aiter__", "__aenter__", "__call__"} if is_async else OPERATORS - {"__aenter__"}
    )
    defined = {name for name in operators if any(name in vars(base) for base in cls.__mro__[:-1])}
    public = {name for name in dir(getattr(cls, "__plain__", cls)) if not name.startswith("_") and not name.isupper()}
    return (public | defined) - NOT_USES


def names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from names_in(constant)


def used_by(row: Row) -> set[str]:
    """Return the names in the code of the row's uses, and those of the functions that this code calls."""
    used = {name for use in row.uses for name in names_in(use.call.__code__)}

    def note_call(frame: FrameType, event: str, _: Any) -> None:
        if event == "call" and frame.f_back.f_globals.get("__name__", "").startswith("tests.system.situations"):
            code = frame.f_code
            used.update([code.co_name, code.co_filename.strip("<>").rpartition(".")[2]])  # a stub has it as its file

    with local.group():
        sys.setprofile(note_call)
        try:
            assert not trials.for_each_use(Subject(row, "shared" in row.exempt), trials.check_plain)
        finally:
            sys.setprofile(None)
    return used


@pytest.mark.parametrize("name", PUBLIC_CLASSES)
def test_each_public_method_has_a_use(name: str) -> None:
    cls = PUBLIC_CLASSES[name]
    rows = [row for row in ROWS if row.cls in cls.__mro__]
    assert any(row.cls is cls for row in rows), f"{name} has no row in tests/system/situations/rows"
    for is_async in (False, True) if inspect.getmodule(cls) is ready else {row.is_async for row in rows}:
        used = {name for row in rows if row.is_async == is_async for name in used_by(row)}
        missing = members(cls, is_async=is_async) - used
        assert not missing, f"these have no Use in tests/system/situations/rows: {sorted(missing)}"


def test_each_situation_applies_to_some_object() -> None:
    assert [each.name for each in SITUATIONS if all(map(each.why_not, SUBJECTS.values()))] == []
