# SPDX-License-Identifier: Apache-2.0
"""The worker: a process beside the leader in which the methods of users' classes run, once, as plain Python.

`worker_process` does its I/O, `worker` handles the leader's messages, and `worker_messages` defines them.
`class_loader` turns a program into classes, with the modules of `library`. `instance` runs one object's calls, which
`methods` looks up. `images` and `tables` turn its state into bytes. `legacy_objects` converts what machine version 2
has stored.
"""
