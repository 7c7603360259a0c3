# SPDX-License-Identifier: Apache-2.0
"""Calling a function of the test in another process."""

import asyncio
import functools
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from dthreading.testing.machines import Machines


def divide(a: int, *, by: int) -> float:
    return a / by


def test_call_runs_function_on_machine(machines: Machines) -> None:
    web = machines("web")
    assert web.call(Path.cwd) == web.folder.resolve()
    with pytest.raises(ZeroDivisionError) as failed:
        web.call(divide, 1, by=0)
    assert "in divide" in failed.value.__notes__[0]
    with pytest.raises(subprocess.CalledProcessError):
        web.call(sys.exit, 4)
    with socket.socket() as unsendable, pytest.raises(TypeError, match="cannot be sent to a machine"):
        web.call(print, unsendable)


async def divide_later(a: int, by: int) -> float:
    return await asyncio.to_thread(divide, a, by=by)


def test_async_function_runs_on_machine(machines: Machines) -> None:
    web = machines("web")
    assert web.call(functools.partial(divide_later, 6), 3) == 2
    assert "ZeroDivisionError" in web.run(divide_later, 1, 0, check=False).stderr
