# SPDX-License-Identifier: Apache-2.0
"""Semaphore and BoundedSemaphore.

- `public`, `async_public`: the classes that programs use, for threads and for coroutines.
- `private`: the implementation for a semaphore that only one process knows.
- `shared`, `async_shared`: the implementations that call the group, for threads and for coroutines.
- `calls`: the choice of calls to the group, which is the same for threads and coroutines.

`with` statements and kept semaphores use the code in `locks`.
"""
