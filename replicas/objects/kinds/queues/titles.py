# SPDX-License-Identifier: Apache-2.0
"""Names a queue's waiter by the method that the program has called, which need not be the name of its operation."""

from replicas.objects.base import Waiter

__all__ = ["method_of"]


def method_of(waiter: Waiter) -> str:
    """Returns that method for a call that takes or puts a batch or waits for a result, and "" for any other.

    A call for at most one item is sent as `get` or `task` would send it, and so gets their name.
    """
    operation = waiter.operation.name
    if operation == "job_result":
        return "result"
    if operation.startswith("put_many"):
        return "put_many"
    if operation not in {"get_many", "get_in_block"}:
        return ""
    most, block = waiter.payload
    if block:
        return "task" if most == 1 else "tasks"
    return "get" if most == 1 else "get_many"
