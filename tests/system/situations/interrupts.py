# SPDX-License-Identifier: Apache-2.0
"""Raises an exception from a signal handler at each place in a use where CPython can run one.

A trace function counts the bytecodes. At the chosen one it stops tracing and makes a signal pending. The interpreter
then runs the handler where it would for a real signal: at the start of a function, after a call of C code, or at the
end of a loop's body. So no place is tried that cannot occur, on any version.

CPython leaves two gaps that no Python function can close, and the check names both:

- `is_before_exit`: the handler runs before the first statement of `__exit__`, so the block does not end.
- `is_discarded`: the handler runs in a finalizer, so its exception is printed and never reaches the caller.

A handler's ordinary exception cannot be told from an error of the code in which it runs. So the caller may get it as
the cause of another, such as ItemUnreadable, or get the error that the use raises anyway.
"""

import _thread
import dis
import signal
import sys
import warnings
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

from dthreading._client.holds import records
from dthreading._client.transport.life_cycle import BaseClient
from tests.system.situations.table import Subject, Use
from tests.system.situations.trials import Trial, check_plain, for_each_use, forget_holds
from tests.tracing import traced

CALLS = {code for name, code in dis.opmap.items() if name in {"CALL", "CALL_KW", "CALL_FUNCTION_EX"}}
LOOPS = {code for name, code in dis.opmap.items() if "JUMP_BACKWARD" in name and "NO_INTERRUPT" not in name}
CLIENT_CALL = BaseClient.call.__code__
TABLE = str(Path(__file__).parent)
STEPS_MAX = 5000
"""Ten times as many as the longest use takes."""


class TimeLimit(TimeoutError):
    """What a handler of SIGALRM raises. Unlike KeyboardInterrupt, it is caught by `except Exception`."""


class Interrupt:
    """One exception, raised at the first opportunity after the `step`th place at which the tracer stops.

    Args:
        kind: its class.
        step: counted from 1.
        explored: the operations for which earlier uses have tried all places below `BaseClient.call`. Those places
            are the same in each call, and are most of all, so only the steps of `call` itself are tried again.

    """

    def __init__(self, kind: type[BaseException], step: int, explored: set[str]) -> None:
        self.kind, self.left, self._explored = kind, step, explored
        self.operations: set[str] = set()
        self.stack: list[tuple[CodeType, int]] = []
        """The functions and lines where it was raised, innermost first."""
        self.unraisable: list[type[BaseException]] = []
        self.raised: list[type[BaseException]] = []
        """What has reached the caller, and its cause."""
        self._is_at_start = self._follows_call = False
        self._skipped: FrameType | None = None

    def __str__(self) -> str:
        places = [f"{Path(code.co_filename).name}:{line} {code.co_name}" for code, line in self.stack]
        return f"{self.kind.__name__} at {' < '.join(places)}"

    def call(self, function: Callable[[Any], Any], argument: Any) -> None:
        """Call the function, which may finish before the exception is raised."""
        handler, hook = signal.signal(signal.SIGUSR1, self._raise), sys.unraisablehook
        sys.unraisablehook = lambda unraisable: self.unraisable.append(unraisable.exc_type)
        try:
            with traced(self._trace):
                try:
                    self.result = function(argument)
                finally:
                    sys.settrace(None)
        except (self.kind, Exception) as error:
            self.raised = [type(error), type(error.__cause__)]
        finally:
            signal.signal(signal.SIGUSR1, handler)
            sys.unraisablehook, self._skipped = hook, None

    def _trace(self, frame: FrameType, event: str, _: Any) -> Any:
        if event == "opcode":
            opcode = frame.f_code.co_code[frame.f_lasti]
            self._follows_call = opcode in CALLS
            counts = self._follows_call or opcode in LOOPS
        elif event == "call":
            if self._skipped is not None:
                return None
            if frame.f_code is CLIENT_CALL:
                self.operations.add(operation := frame.f_locals["operation"])
                self._skipped = frame if operation in self._explored else None
            frame.f_trace = self._trace  # first, or CPython may report no bytecodes of this call
            frame.f_trace_opcodes, frame.f_trace_lines = True, False
            counts = not self._follows_call
        else:
            counts = event == "return" and _may_return_through_c(frame)
            if event == "return" and frame is self._skipped:
                self._skipped = None
        if counts:
            self.left -= 1
            if not self.left:
                sys.settrace(None)
                (_,) = map(_thread.interrupt_main, [signal.SIGUSR1])  # after a plain call, the handler would run here
                return None
        return self._trace

    def _raise(self, _: int, frame: Any) -> None:
        self._is_at_start = dis.opname[frame.f_code.co_code[frame.f_lasti]] == "RESUME"
        while frame.f_code is not Interrupt.call.__code__:
            self.stack.append((frame.f_code, frame.f_lineno))
            frame = frame.f_back
        raise self.kind

    @property
    def is_in_caller(self) -> bool:
        """Whether it was raised in the program's own code, which may have got the result already."""
        return not self.stack or self.stack[0][0].co_filename.startswith(TABLE)

    @property
    def is_before_exit(self) -> bool:
        if not self._is_at_start or self.stack[0][0].co_name != "__exit__":
            return False
        caller, _ = self.stack[1]
        return caller.co_filename.startswith(TABLE) or caller.co_qualname == "decorate_with_lock.<locals>.locked"

    @property
    def is_discarded(self) -> bool:
        return self.unraisable == [self.kind]

    @property
    def passes_handler(self) -> bool:
        """Whether a function that it has passed may treat a `TimeLimit` differently."""
        return any(base.__name__ in code.co_names for code, _ in self.stack for base in TimeLimit.__mro__[1:4])


def _may_return_through_c(frame: FrameType) -> bool:
    """Whether a handler may run right after the return, as it does unless Python has called the function directly."""
    caller = frame.f_back.f_code
    opcode = caller.co_code[frame.f_back.f_lasti]
    return opcode == dis.opmap["CALL_FUNCTION_EX"] or (opcode in CALLS and frame.f_code.co_name not in caller.co_names)


async def check_outcome(trial: Trial, interrupt: Interrupt) -> None:
    """The exception has reached the caller, the state is one that the use allows, and the object can still be used."""
    if interrupt.is_before_exit:
        return
    if interrupt.is_discarded:
        await trial.expect(trial.after)
        return
    assert not interrupt.unraisable, f"a finalizer has raised {interrupt.unraisable}"
    if interrupt.kind is TimeLimit:
        assert {TimeLimit, trial.use.raises} & {*interrupt.raised}, f"the caller got {interrupt.raised}"
    else:
        assert interrupt.raised[:1] == [interrupt.kind], f"the caller got {interrupt.raised}"
    state = await trial.expect(*trial.if_stopped, *[trial.after] * interrupt.is_in_caller)
    if state == trial.before != trial.after and trial.use.meanwhile is None:
        await trial.complete()


def check_interrupted(
    subject: Subject,
    skipped: Iterable[str] = (),
    check: Callable[[Trial, Interrupt], Awaitable[None]] = check_outcome,
) -> list[str]:
    """Interrupt each use at each place, each time on a new object, and `check` the outcome.

    No interrupt is raised below `BaseClient.call` for the operations in `skipped`.
    """
    explored = set(skipped)

    async def check_use(subject: Subject, use: Use) -> None:
        await check_plain(subject, use)  # fills the caches, so that the steps do not depend on earlier tests
        failures = []
        for step in range(1, STEPS_MAX):
            for kind in (KeyboardInterrupt, TimeLimit):
                forget_holds()  # what earlier objects have left held would make each call longer
                records.recent_records.clear()
                trial = await Trial(subject.row, use, subject.make()).prepare()
                interrupt = Interrupt(kind, step, explored)
                async with trial.accompanied():
                    interrupt.call(use.call, trial.used)
                if interrupt.left > 0:
                    assert step > 1, "nothing was traced"
                    explored.update(interrupt.operations)
                    assert not failures, "\n".join(dict.fromkeys(failures))
                    return
                try:
                    await check(trial, interrupt)
                except Exception as error:
                    failures.append(f"{interrupt}: {error!r}")
                if not interrupt.passes_handler:
                    break
        raise AssertionError("the use does not end")

    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", ".* never stored")  # which is true of an interrupted change of a nested value
        return for_each_use(subject, check_use)
