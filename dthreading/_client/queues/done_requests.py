# SPDX-License-Identifier: Apache-2.0
"""Chooses the operation for `task_done(n)` of a shared queue, for threads and for asyncio.

This is not in `batches`, which a running program of 0.13.0 may have loaded before it uses the other kind of queue.
"""

__all__ = ["done_request"]


def done_request(token: int, taken_in: int, n: int) -> tuple[str, tuple[int, ...]]:
    """The operation that ends `n` tasks, and its arguments. The simplest is chosen, which older groups know too."""
    if n > 1:
        return "tasks_done", (token, taken_in, n)
    if taken_in:
        return "task_done", (token, taken_in)
    return "task_done", (token,)
