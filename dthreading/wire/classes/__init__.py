# SPDX-License-Identifier: Apache-2.0
"""Users' classes as they travel: what clients and the workers beside a leader both know of them.

`syntax_trees` serializes a class's syntax tree, and `program` bundles it with all that it needs. `marks` has the
decorators. `data` serializes arguments, answers and errors; `pickled` does so for answers that are not plain data.
`instance_parts` takes instances apart for both. `c_bases` says which inherited methods can be called, and
`call_formats` how a call asks for them. `attribute_names` says which attributes callers can set.
"""
