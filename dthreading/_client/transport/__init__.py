# SPDX-License-Identifier: Apache-2.0
"""Carries the calls of threads and coroutines to the group: the client, its connection and its service thread.

A *group* is the set of replicas that stores the shared objects. A process has one `Client` for each group, and each
client has a background thread, the *service thread*. To follow a call, read the files in this order:

- `runtime` creates the clients, and handles forks and the exit.
- `life_cycle` has the steps of a call, and `client` carries them out over a real connection.
- `event_loops` has the ways in which a coroutine calls, and `async_call` the state of one such call. `loop_wakeups`
  wakes its task, and `deferred_cancel` postpones a cancellation. `block_changes` records the changes that are in flight
  inside an `async with` block.
- `service` has the service thread's loop, and the requests that callers make of it. `service_thread` starts, pauses and
  replaces that thread. `caller_waits` has the cases in which a caller waits for it.
- `dialer` connects and reconnects, `link` is one connection, and `reader` decides which thread reads from it.

The other files can be read on their own:

- `waker`, `stalls`, `unused_objects` and `blocked_calls` are small parts of the service loop.
- `read_cache` and `call_log` save round trips to the embedded group.
- `session_events` reports a lost session, `long_waits` logs who holds a lock, and `deadlock_reports` answers the
  group's search for deadlocks.
- `outages` lets a cache fail fast, `deletion` deletes objects, and `race_injection` delays calls in tests.
"""
