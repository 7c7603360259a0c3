# SPDX-License-Identifier: Apache-2.0
"""The host: a process beside the leader in which the methods of users' classes run, once, as plain Python.

`host_process` is its shell, `host` its door, `host_messages` what goes through that. `class_loader` makes classes of a
program, with the modules of `library`. `instance` runs one object's calls, by what `methods` knows of its
class. `images` and `tables` turn its state into bytes; `legacy_objects` takes over what machine version 2 has
stored.
"""
