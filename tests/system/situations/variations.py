# SPDX-License-Identifier: Apache-2.0
"""The situations that vary the object: a copy from a pickle, a subclass, another kind of name, and a lost hold."""

import asyncio
import contextlib
import dataclasses
import functools
import inspect
import pickle
from typing import Any

import pytest

import dthreading
from dthreading.objects import awaited
from dthreading.objects.class_proxy import Shared
from dthreading.testing.local import LocalGroup
from dthreading.wire.limits import NAME_BYTES_MAX
from tests.system.situations import subclasses
from tests.system.situations.table import Row, Subject, Use, unnamed
from tests.system.situations.trials import Trial, for_each_use, resolved, run, try_use


async def check_pickled(subject: Subject, use: Use) -> None:
    """The copy stands for the same object, in the state that it had, and the original still does."""
    for uses_copy in (True, False):
        trial = await Trial(subject.row, use, subject.make()).prepare()
        copy = pickle.loads(pickle.dumps(trial.used))
        if uses_copy:
            trial.used = copy
        else:
            trial.observed = copy
        await trial.expect(trial.before)
        await trial.complete()


async def check_temporary(subject: Subject, use: Use) -> None:
    await try_use(subject.row, use, subject.make(name_type=dthreading.TemporaryName))


async def check_unnamed(subject: Subject, use: Use) -> None:
    row = dataclasses.replace(subject.row, make=unnamed)
    used = Subject(row, is_private=False).make()
    if row.is_async and isinstance(used, Shared):
        used = awaited(used)
    await try_use(row, use, used)


def _overriding(cls: type, name: str) -> Any:
    """A method that only calls the one that it overrides."""

    def method(self, *arguments, **keywords):
        return getattr(super(cls, self), name)(*arguments, **keywords)

    async def coroutine_method(self, *arguments, **keywords):
        return await method(self, *arguments, **keywords)

    return coroutine_method if inspect.iscoroutinefunction(getattr(cls, name)) else method


@functools.cache
def _subclass(base: type, hooks: type | None) -> type:
    if issubclass(base, Shared):
        return getattr(subclasses, f"Derived{base.__name__}")
    cls = type(f"Derived{base.__name__}", (base,) if hooks is None else (hooks, base), {})
    for name in ["__init__", *(name for name in dir(base) if not name.startswith("_"))]:
        makes_batches_of_one = name == "get" and issubclass(base, asyncio.Queue)
        if inspect.isfunction(inspect.getattr_static(base, name)) and not makes_batches_of_one:
            setattr(cls, name, _overriding(cls, name))
    return cls


async def check_subclass(subject: Subject, use: Use) -> None:
    """A subclass that overrides every public method, and the row's hooks, behaves as its base."""
    row = subject.row
    hooks = None if row.is_async and not subject.is_private else row.hooks  # a shared asyncio queue refuses them
    await try_use(row, use, subject.make(_subclass(row.cls, hooks)))


def check_longest_name(subject: Subject, _: LocalGroup) -> list[str]:
    """The client refuses a name that is too long, also with a suffix, and the longest that it accepts works."""
    row = subject.row

    async def is_refused(name_bytes: int) -> bool:
        try:
            await resolved(row.state(subject.make(name_bytes=name_bytes)))
        except ValueError, dthreading.LimitExceeded:
            return True
        return False

    assert run(row, is_refused(NAME_BYTES_MAX + 1))
    lengths = [NAME_BYTES_MAX - len(added) for added in ("", ".lock", ".failed", "futures..failed")]
    longest = next(length for length in lengths if not run(row, is_refused(length)))
    return for_each_use(subject, lambda _, use: try_use(row, use, subject.make(name_bytes=longest)))


async def _lose_session_in_block(row: Row, held: Any, group: LocalGroup) -> None:
    written = dthreading.Event(name="written")
    if not row.is_async:
        with row.hold(held):
            group.lose(group.own)
            with pytest.raises(dthreading.LockLost):
                written.set()
        return
    async with row.hold(held):
        group.lose(group.own)
        with contextlib.suppress(asyncio.CancelledError):  # as `wait_for` may do
            await asyncio.Future()
        await asyncio.Future()


def check_hold_lost(subject: Subject, group: LocalGroup) -> list[str]:
    """A block whose session has ended changes nothing more, and raises LockLost. What it held is free again."""
    row = subject.row

    async def check() -> None:
        held = subject.make()
        before = await resolved(row.state(held))
        with pytest.raises(dthreading.LockLost):
            await _lose_session_in_block(row, held, group)
        assert await resolved(row.state(held)) == before

    run(row, check())
    return []
