# SPDX-License-Identifier: Apache-2.0
"""The worker: a process beside the leader in which the methods of users' classes run, once, as plain Python.

- `worker_process` does its I/O, `worker` gives its objects turns, and `worker_messages` defines the leader's messages.
- `worker` handles one object's messages, after `restoring` has made its instance.
- `class_loader` and `class_loader` turn a program into classes, with the stand-ins of `library`.
- `instance` runs the calls, which `methods` looks up; `answers` encodes their results, and `batch` collects them.
- `instance` and `instance` find the changes that differ from those of plain Python.
- `waiters` holds the calls at guards, `timers` says when `@at` methods are due, and `timers` reports their errors.
- `images` and `state_pickler` turn the state into bytes, and `hunks` finds what has changed in them.
- `tables`, `tables` and `sharing` store large dicts entry by entry.
- `class_loader` finds what a method must not change, and `failures` has the exceptions that end a call.
"""
