# SPDX-License-Identifier: Apache-2.0
"""Users' classes as they travel: what clients and the hosts beside a leader both know of them.

`syntax_trees` turns a class's syntax tree into bytes and back, `program` puts all that a class needs together.
`marks` are its decorators. `data` carries arguments, answers and errors, with `pickled` for the answers that
are no data. `instance_parts` takes instances apart for both.
"""
