# SPDX-License-Identifier: Apache-2.0
"""What `release`, `set` and the like return if they need no call to the group."""

from collections.abc import Generator
from typing import Any, Final

__all__ = ["DONE", "Sent"]


class _Done:
    """An awaitable that is already complete."""

    def __await__(self) -> Generator[None]:
        yield from ()


DONE: Final = _Done()
"""The result for a private or a kept object, on which they take effect at once."""

type Sent = Any
"""The result of `release`, `set` and the like. It can be awaited, and must also pass for the None that asyncio's
methods return, as in `add_signal_handler(SIGTERM, stop.set)`.
"""
