# SPDX-License-Identifier: Apache-2.0
"""A holder whose lock an operator has taken gets `LockLost`, even if the lock is still free."""

import subprocess
import sys

import pytest

from tests.system.programs import Group, Programs


@pytest.mark.parametrize(
    ("made", "method"),
    [
        ("Lock(name='x')", "release"),
        ("ReadWriteLock(name='x').reader", "release"),
        ("ReadWriteLock(name='x').writer", "release"),
        ("Condition(module.Lock(name='x'), name='c')", "release"),
        ("Condition(module.Lock(name='x'), name='c')", "notify"),
        ("Condition(module.Lock(name='x'), name='c')", "wait"),
    ],
)
@pytest.mark.parametrize("awaits", ["", "await "], ids=["thread", "coroutine"])
def test_call_after_forced_release_raises_lock_lost(
    group: Group, start: Programs, made: str, method: str, awaits: str
) -> None:
    program = start(f"""
        import dthreading.asyncio as asyncio
        module = {"asyncio" if awaits else "threading"}

        {"async def" if awaits else "def"} main():
            lock = module.{made}
            {awaits}lock.acquire()
            say("held")
            told()
            try:
                {awaits}lock.{method}()
            except RuntimeError as error:
                say(type(error).__name__)

        {"asyncio.run(main())" if awaits else "main()"}
    """)
    program.hears("held")
    command = [sys.executable, "-m", "dthreading.commands", "release", "--force", "x"]
    subprocess.run(command, env=group.environment(), capture_output=True, check=True)
    program.tell()
    program.hears("LockLost")
