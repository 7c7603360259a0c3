# SPDX-License-Identifier: Apache-2.0
"""Users' classes as they travel: what clients and the workers beside a leader both know of them.

- `program` is a class with all the code that it needs, and `syntax_trees` encodes that code.
- `marks` has the decorators, such as `@when`.
- `call_formats` has the suffixes by which a call asks for checks, and the marks in its answer.
- `data` encodes arguments, answers and errors, and `pickled` the answers that are not plain data.
- `instance_parts` takes instances apart for both, and finds the attributes that callers can set.
- `c_bases` says which methods of bases written in C can be called.
"""
