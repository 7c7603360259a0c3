# SPDX-License-Identifier: Apache-2.0
"""The classes of `threading` and `queue`: proxies, their names, and private objects while they are local.

`locks`, `signals` and `simple_queue` define the classes, and `proxy` their common base. `naming` decides which object a
proxy stands for, `lifetimes` how long that object lives, and `forking` what a forked child inherits. `holds` and
`permits_and_tasks` record what each thread has acquired; `ownable` and `with_statement` release it safely.
"""
