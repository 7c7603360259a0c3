# SPDX-License-Identifier: Apache-2.0
"""The classes of `threading` and `queue`: proxies, their names, and private objects while they are local.

`locks`, `signals` and `simple_queue` have the classes; `proxy` is what all of them are. `naming` says which object one
stands for, `lifetimes` how long it is kept, `forking` what a forked child finds of it. `holds` and `permits_and_tasks`
know what a thread has, `ownable` and `with_statement` what that means to `with`.
"""
