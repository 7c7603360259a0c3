# SPDX-License-Identifier: Apache-2.0
"""Exceptions as queue items: they round-trip with their cause, or `put` refuses them."""

import copyreg
import pickle
import socket
import subprocess
import threading
import urllib.error
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Self

import pytest

from dthreading.errors import TasksLost
from dthreading.wire.values import decode_item, encode_item


class Keyword(Exception):
    def __init__(self, text: str, *, status: int) -> None:
        super().__init__(text)
        self.status = status


class WithoutArguments(Exception):
    def __init__(self, first: int, second: int) -> None:
        self.sum = first + second


class Slotted(ValueError):
    __slots__ = ("place",)

    def __init__(self) -> None:
        self.place = None


@dataclass(slots=True)
class Invalid(Exception):
    """Its slots have the names of fields of ExceptionGroup and AttributeError."""

    message: str
    exceptions: int
    obj: object


class Disk(OSError):
    def __init__(self, code: int, disk: str) -> None:
        super().__init__(code, "is full", "/file")
        self.disk = disk


class Coded(ExceptionGroup[Exception]):
    code: int

    def __new__(cls, errors: list[Exception], code: int) -> Self:
        self = super().__new__(cls, "several", errors)
        self.code = code
        return self


class Reduced(Exception):
    """Defines its own pickling."""

    def __init__(self, number: int) -> None:
        super().__init__(f"number {number}")
        self.number = number

    def __reduce__(self) -> Any:
        return Reduced, (self.number,)


class Stateful(Exception):
    def __setstate__(self, state: Any) -> None:
        vars(self).update(state)


@dataclass(frozen=True)
class Frozen(Exception):
    code: int


@dataclass(frozen=True)
class FrozenReduced(Exception):
    code: int

    def __reduce__(self) -> Any:
        return FrozenReduced, (self.code,)


class Short(Exception):
    """Defines its own pickling, incorrectly."""

    def __init__(self, one: int, two: int) -> None:
        super().__init__(one)

    def __reduce__(self) -> Any:
        return Short, self.args


def raised(call: Callable[[], object]) -> BaseException:
    """What the call raises."""
    try:
        call()
    except BaseException as error:
        return error
    raise AssertionError("it raises nothing")


def noted(error: BaseException) -> BaseException:
    """The same, with a note."""
    error.add_note("a note")
    return error


def fails_from(error: BaseException, cause: BaseException | None) -> Callable[[], object]:
    """A call that raises `error` from `cause`, while it deals with a KeyError."""

    def call() -> None:
        try:
            vars(Keyword)["key"]
        except KeyError as missing:
            missing.add_note("a note")
            raise error from (missing if cause is None else cause)

    return call


def fails_during(error: BaseException, other: BaseException) -> Callable[[], object]:
    """A call that raises `error` while it deals with `other`."""

    def call() -> None:
        try:
            raise other
        except BaseException:
            raise error

    return call


def sight(error: BaseException | None) -> Any:
    """All observable state of an exception, except its traceback."""
    if error is None:
        return None
    names = [name for name in dir(error) if not name.startswith("_") and name not in {"obj", "exceptions"}]
    values = {name: repr(getattr(error, name, None)) for name in names}
    seen = {name: value for name, value in values.items() if " object at " not in value and " method " not in value}
    inner = [sight(each) for each in error.exceptions] if isinstance(error, BaseExceptionGroup) else []
    context = None if error.__suppress_context__ else sight(error.__context__)
    notes = getattr(error, "__notes__", None)
    return type(error), str(error), seen, inner, notes, sight(error.__cause__), error.__suppress_context__, context


@pytest.mark.parametrize(
    "error",
    [
        ValueError("text", 2),
        Keyword("no", status=404),
        WithoutArguments(1, 2),
        Slotted(),
        Disk(28, "sda"),
        Coded([ValueError(1), Keyword("no", status=404)], 3),
        noted(Reduced(3)),
        noted(Stateful("text")),
        noted(Keyword("no", status=404)),
        TasksLost("some", 3),
        StopIteration(3),
        SystemExit(3),
        OSError(2, "text", "from", None, "to"),
        BlockingIOError(11, "text", 5),
        socket.gaierror(-2, "unknown"),
        subprocess.CalledProcessError(1, ["false"], b"out"),
        BaseExceptionGroup("group", [KeyboardInterrupt(), ExceptionGroup("inner", [OSError(2, "text")])]),
        raised(b"\xff".decode),
        raised(lambda: compile("a b", "file", "exec")),
        raised(lambda: __import__("nowhere")),
        raised(lambda: threading.Lock().nothing),  # type: ignore[attr-defined]
        raised(fails_from(RuntimeError("no such key"), None)),
        raised(fails_from(Reduced(3), None)),
        raised(fails_from(FrozenReduced(3), None)),
        raised(fails_from(Stateful("text"), None)),
        Frozen(3),
        raised(fails_during(Keyword("no", status=1), Keyword("first", status=2))),
    ],
    ids=lambda error: type(error).__name__,
)
def test_exception_round_trips_with_cause(error: BaseException) -> None:
    """Whatever arguments its `__init__` takes."""
    assert sight(decode_item(encode_item(error))) == sight(error)
    assert sight(decode_item(encode_item(("in", [error])))[1][0]) == sight(error)


def test_http_error_round_trips() -> None:
    """It is also an open file, as its copy is."""
    with (
        urllib.error.HTTPError("http://example", 404, "not found", None, None) as error,  # type: ignore[arg-type]
        decode_item(encode_item(error)) as alone,
        decode_item(encode_item(("in", [error])))[1][0] as nested,
    ):
        assert sight(alone) == sight(nested) == sight(error)


def test_exception_item_loads_with_plain_pickle() -> None:
    """Released clients load the pickle as it is, so it must name nothing of dthreading."""
    error = raised(fails_from(Keyword("no", status=404), None))
    assert sight(pickle.loads(encode_item(error)[1:])) == sight(error)


def test_slots_named_like_builtin_fields_round_trip() -> None:
    error = Invalid("no such user", 2, "ann")
    assert decode_item(encode_item(error)) == error


def test_slot_named_obj_may_be_unpicklable() -> None:
    error = Invalid(message="no such user", exceptions=2, obj=lambda: None)
    assert decode_item(encode_item(error)).message == "no such user"


def test_cyclic_causes_round_trip() -> None:
    one, other = ValueError("one"), ValueError("other")
    one.__cause__, other.__cause__ = other, one
    out = decode_item(encode_item(one))
    assert out.__cause__.__cause__ is out


@pytest.mark.parametrize(
    "error",
    [
        Keyword("holds a lock", status=threading.Lock()),  # type: ignore[arg-type]
        raised(fails_from(ValueError("text"), Keyword("holds a lock", status=threading.Lock()))),  # type: ignore[arg-type]
        Short(1, 2),
    ],
    ids=lambda error: type(error).__name__,
)
def test_unloadable_exception_is_refused_on_encode(error: BaseException) -> None:
    """The error is raised in the producer, which can fix it, and not in the consumer."""
    with pytest.raises(TypeError, match="cannot be put into a shared object"):
        encode_item(error)


def test_unpicklable_context_is_dropped() -> None:
    """The user did not choose to send the context."""
    error = raised(fails_during(ValueError("text"), Keyword("holds a lock", status=threading.Lock())))  # type: ignore[arg-type]
    out = decode_item(encode_item(error))
    assert (type(out), out.args, out.__context__) == (ValueError, ("text",), None)


def test_copyreg_reducer_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    """Packages that pickle tracebacks do so."""
    monkeypatch.setitem(copyreg.dispatch_table, Keyword, lambda error: (Reduced, (error.status,)))
    assert decode_item(encode_item(Keyword("no", status=404))).number == 404


def test_exception_pickle_keeps_released_module_name() -> None:
    """Items of b587be1 and of today's version must load in the other one."""
    item = encode_item(Frozen(7))
    assert b"dthreading.wire.raised" in item
    assert b"give" in item
    assert decode_item(item).code == 7
