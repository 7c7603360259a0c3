# SPDX-License-Identifier: Apache-2.0
"""The host: a process beside the leader in which the methods of users' classes run, once, as plain Python.

`process` is its shell, `host` its door, `messages` what goes through that. `loading` makes classes of a program, with
the modules of `library`. `instance` runs one object's calls, by what `methods` knows of its class. `images` and
`tables` turn its state into bytes; `former` takes over what machine version 2 has stored.
"""
