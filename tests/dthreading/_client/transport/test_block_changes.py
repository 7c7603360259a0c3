# SPDX-License-Identifier: Apache-2.0
"""The changes that a coroutine makes inside a block, and whose outcome it has not got yet."""

import asyncio
from unittest.mock import Mock

import pytest

from dthreading._client.transport.block_changes import FencedChange


@pytest.mark.parametrize("is_completed", [True, False])
def test_change_stays_unreported_if_its_task_wakes_before_the_outcome(is_completed: bool) -> None:
    """A task also wakes when its call is parked. A later loss of the lock must still name that change."""

    async def main() -> None:
        task, call = asyncio.current_task(), Mock(completed=is_completed)
        block = Mock(unreported=set(), task=lambda: task)
        change = FencedChange([block])
        change.begin(call)
        woken = asyncio.get_running_loop().create_future()
        woken.set_result(None)
        await change.wait(woken, task)
        assert (call in block.unreported) is not is_completed
        assert not block.is_awaiting

    asyncio.run(main())
