# SPDX-License-Identifier: Apache-2.0
"""Turns a live class into the program that a worker loads, and refuses what the group could not keep.

The *worker* is the process beside the leader that runs the methods of replicated classes. It cannot import the user's
modules, so it gets a *program*: the class's source with all the user's code that it needs. The group recognizes a class
by the *digest* of its program. So the same class must always give the same statements in the same order, in every
process and in every release.

- `bundler` has the entry point, `pack`, and adds classes and functions to the program.
- `binder` adds the statements that give a value to each global name that they use.
- `draft` holds the program while it grows.
- `rewriting` strips a definition's syntax tree, and finds the names that it uses.
- `source` finds the syntax tree of a live class or function.
- `module_globals` finds the statements of a module that bind or change its globals.
- `validation` refuses a class that the group could not keep.
"""
