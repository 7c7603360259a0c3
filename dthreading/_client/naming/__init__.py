# SPDX-License-Identifier: Apache-2.0
"""Which object a proxy stands for: explicit, automatic and private names.

- `names`: chooses the name of a new object. Start here.
- `automatic_names`: the name of an object that a module or class assigns to a variable.
- `collection_names`: the names of the locks in a module's list or dict.
- `executions`: what happens to those names when a file is executed again.
- `bytecode`: reads from the caller's bytecode where a new object goes.
- `diagnostics`: DTHREADING_EXPLAIN, and `PrivateNameWarning`.
- `private_warnings`: warns of private locks that the program probably means to share.
"""
