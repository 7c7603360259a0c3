# SPDX-License-Identifier: Apache-2.0
"""Event and Barrier.

- `public`, `async_public`: the classes that programs use, for threads and for coroutines.
- `private`: the implementations for an object that only one process knows.
- `shared`, `async_shared`: the implementations that call the group, for threads and for coroutines.
"""
