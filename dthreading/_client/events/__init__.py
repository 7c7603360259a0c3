# SPDX-License-Identifier: Apache-2.0
"""Event and Barrier.

- `public`: the classes that threaded programs use. Those for coroutines are in `dthreading.asyncio`.
- `private`: the implementations for an object that only one process knows.
- `shared`, `async_shared`: the implementations that call the group, for threads and for coroutines.
"""
