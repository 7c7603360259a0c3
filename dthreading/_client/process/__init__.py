# SPDX-License-Identifier: Apache-2.0
"""The client's process: its threads, tasks, interpreter and logging.

- `threads`: the tokens that identify threads and tasks.
- `fork_pause`: how our own threads pause for a fork.
- `nested_waits`: how an acquire gives way to a signal handler that wants the same lock.
- `identity`: how this process describes itself to the group.
- `deadlines`: `dthreading.deadline`.
- `pending_writes`: when the changes of plain objects inside containers' values are written.
- `stacks`, `task_waits`: where threads and tasks are waiting, for error messages and deadlock reports.
- `interpreter`: what we rely on in CPython, and the constructs that an interrupt cannot split.
- `coroutines`: what we rely on in asyncio, trio and anyio.
- `logger`: the package's logger.
"""
