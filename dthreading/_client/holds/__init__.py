# SPDX-License-Identifier: Apache-2.0
"""Records the locks, permits and items that this process holds, and reports their loss.

The group grants these to the process's *session*, and takes them back when the session ends. A lock or permit that the
program still believes it has is then *lost*. The records let a release name exactly what it gives back, and keep a
former holder from making further changes.

- `records`: the table of all records, in which all proxies of one object find the same one.
- `grants`: the base of the records, and `ReleaseGuard`, which undoes a release that was not sent.
- `lock_holds`: the record of a lock's holders.
- `thread_grants`: the record of the permits and queue items that threads have taken.
- `async_grants`: the record for asyncio's tasks, and the tokens that identify them.
- `fencing`: refuses the changes that a thread or task makes under a lost hold.
- `async_cancellation`: cancels a task whose `async with` block has lost its hold.
- `interrupts`: keeps a record in agreement with the group after Ctrl-C.
- `forks`: tells whether this process is a forked child, which inherits no holds.
"""
