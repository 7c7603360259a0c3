# SPDX-License-Identifier: Apache-2.0
"""What all shared objects of `dthreading.asyncio` have in common: `repr`, errors, and calls to an old group."""

import asyncio as plain
import dataclasses
import queue
import threading

import pytest

from dthreading import asyncio
from dthreading._client.session.calls import READ, Request
from dthreading.asyncio._shared import as_asyncio, ask_with_fallback
from tests.call_helpers import target


@pytest.mark.parametrize(
    ("raised", "expected"),
    [
        (queue.Empty, plain.QueueEmpty),
        (queue.Full, plain.QueueFull),
        (threading.BrokenBarrierError, plain.BrokenBarrierError),
        (KeyError, KeyError),
    ],
)
def test_as_asyncio_translates_only_errors_of_threads(raised, expected):
    with pytest.raises(expected), as_asyncio():
        raise raised


def test_repr_has_name_and_needs_no_call(group):
    event = asyncio.Event(name="ready")
    assert str(event) == repr(event)
    assert repr(event).startswith("<dthreading.asyncio.Event object ")
    assert "'ready'" in repr(event)
    assert not group.machine.registry.objects


UNKNOWN, LOCKED = (Request(target(), operation, (), READ) for operation in ("unknown", "locked"))


async def test_ask_with_fallback_falls_back_on_old_group(group):
    group.machine.limits = dataclasses.replace(group.machine.limits, machine_version=2)
    assert (await ask_with_fallback(UNKNOWN, LOCKED)).value is False


async def test_ask_with_fallback_raises_type_error_of_current_group():
    with pytest.raises(TypeError):
        await ask_with_fallback(UNKNOWN, LOCKED)
