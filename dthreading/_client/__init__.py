# SPDX-License-Identifier: Apache-2.0
"""The client's internals: one folder for each subject, above the folders that all subjects share.

The subjects are `locks`, `semaphores`, `events`, `queues` and `containers`. They build on these folders:

- `handles`: the base classes of public objects and of their implementations.
- `holds`: the records of the locks, permits and items that this process has taken.
- `naming`: which object in the group a constructor call stands for.
- `forking`: sharing private objects with forked children.
- `transport`, `session`: sending calls to the group, and the session in which they are made.
- `discovery`, `settings`: finding the group, and the configuration.
- `process`: threads, tasks, deadlines and logging.

`kinds` is the table of all kinds of objects, and `loader` imports the primitives at their first use. The folders
`primitives` and `proxies` exist only because stored pickles name them.
"""
