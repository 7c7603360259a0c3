# SPDX-License-Identifier: Apache-2.0
"""The warning for a named semaphore that an earlier program has left with more permits than its limit."""

from __future__ import annotations

import re
import shlex

import pytest

from tests.command_runner import run
from tests.system.programs import Group, Programs

SLIP = "threading.Semaphore(2, name='exports').release()"

COUNTS = {
    "thread": """
        exports = threading.Semaphore(2, name="exports"{options})
        say(sum(exports.acquire(False) for _ in range(3)))
    """,
    "task": """
        import dthreading.asyncio as asyncio
        async def count():
            exports = asyncio.Semaphore(2, name="exports"{options})
            return sum([await exports.acquire(False) for _ in range(3)])
        say(asyncio.run(count()))
    """,
}

HANDLER = """
        import logging
        class Failing(logging.Handler):
            def emit(self, record):
                say("a handler has run")
        logging.getLogger().addHandler(Failing())
"""


@pytest.mark.parametrize("way", COUNTS)
def test_next_program_is_warned_and_the_advised_command_restores_the_limit(
    group: Group, start: Programs, way: str
) -> None:
    start(SLIP).ends()
    corrected = start(HANDLER + COUNTS[way].format(options=""), options=("-W", "error"))
    corrected.ends(says=("3",), complains="Semaphore 'exports' has more permits than its limit")
    (advised,) = re.findall("`dthreading ([^`]*)`", corrected.complaints())
    assert run(["-m", "dthreading.commands", *shlex.split(advised)], start.environment).returncode == 0
    start(COUNTS[way].format(options="")).ends(says=("2",))


@pytest.mark.parametrize("way", COUNTS)
def test_program_that_does_not_own_its_permits_is_not_warned(group: Group, start: Programs, way: str) -> None:
    start(SLIP).ends()
    start(COUNTS[way].format(options=", owned=False")).ends(says=("3",))
