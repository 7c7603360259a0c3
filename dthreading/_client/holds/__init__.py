# SPDX-License-Identifier: Apache-2.0
"""Records the locks, permits and items that this process holds, and reports their loss.

The group grants these to the process's *session*, and takes them back when the session ends. A lock or permit that the
program still believes it has is then *lost*. The records let a release name exactly what it gives back, and keep a
former holder from making further changes.

- `records`: the table of all records, in which all proxies of one object find the same one.
- `grants`: the base of the records.
- `releases`: takes grants off a record for a release, and puts them back if that is not sent.
- `lock_holds`: the record of a lock's holders.
- `thread_grants`: the record of the permits and queue items that threads have taken.
- `async_grants`: the record for asyncio's tasks, and the tokens that identify them.
- `caller_holds`: finds the holds of the calling thread or task.
- `fencing`: refuses the changes that a thread or task makes under a lost hold.
- `direct_changes`: refuses a change that bypasses the transaction in whose block it is made.
- `losses`: the errors for a lost hold.
- `repeated_waits`: decides whether a wait may go on in the next session.
- `async_cancellation`: cancels a task whose `async with` block has lost its hold.
- `interrupts`: keeps a record in agreement with the group after Ctrl-C.
- `forks`: tells whether this process is a forked child, which inherits no holds.
"""
