# SPDX-License-Identifier: Apache-2.0
"""Lock, RLock, ReadWriteLock and Condition, and the code for acquiring that semaphores reuse.

Each public object passes its calls to an implementation. A *private* object is known only to its own process, and works
without the group of replicas. A *shared* one lives in the group. A *kept* lock is a shared one that the group has lent
to one process, whose threads then take turns without calling the group.

For threads:

- `public`: the classes that programs use.
- `private`, `private_condition`: the implementations inside one process, and how they move to the group.
- `shared`, `shared_condition`: the implementations that call the group.
- `kept`: how a process keeps a lock or semaphore, and gives it back.
- `with_statement`: `with`, `within` and the use as a decorator.

For coroutines:

- `async_public`: the classes that `dthreading.asyncio` exports.
- `async_shared`: the implementations that call the group.
- `async_kept`: how tasks take turns at a kept lock or semaphore.
- `async_methods`: timeouts, `within` and the use as a decorator, for private and shared objects.
- `async_with`: the `async with` blocks of shared objects.
"""
