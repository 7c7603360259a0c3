# SPDX-License-Identifier: Apache-2.0
"""The classes of `threading` and `queue`: proxies, their names, and private objects while they are local.

`locks`, `conditions`, `read_write_lock` and `signals` define the classes of `threading`, and `proxy` their common base.
`naming` decides which object a proxy stands for, `lifetimes` how long that object lives, and `forking` what a forked
child inherits. `holds` and `permits_and_tasks` record what each thread has acquired.

Two things save calls to the group. A private object is *local* until another process can reach it (`local`, `local_*`).
A shared lock or semaphore is *kept* while only one process uses it (`kept_locks`).
"""
