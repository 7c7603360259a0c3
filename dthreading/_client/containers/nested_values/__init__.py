# SPDX-License-Identifier: Apache-2.0
"""The dicts, lists and sets that a program reads from a container, and how their changes are written back.

`jobs["a"]["log"].append(line)` must change the shared Dict, as it would change a plain one. The group stores only the
bytes of `jobs["a"]`. So a read returns subclasses of dict, list and set, which write the whole value back after each
change. The aim is that a process which is alone sees no difference from a plain dict.

These words occur throughout the package:

- A *part* is a plain dict, list or set in a value. Its *content* is a shallow copy of it.
- A *source* is this process's copy of one entry's value. It consists of parts, and does the writing.
- A *node* is the object that the program gets in place of a part. It hands each change to its source.
- A node is *local* once its part or its entry was removed by this process. It then behaves as a plain value.
- A part is *loose* if the program has inserted it, as in `jobs["a"]["log"] = lines`, and may still refer to it. It
  cannot report its changes, so they are found later, by comparison.
- An object is *opaque* if it is neither a part, a scalar nor a tuple, such as an instance of a user's class. The
  program gets a copy, whose changes are normally not written.

| file | contents |
|---|---|
| `nodes.py` | the classes of nodes |
| `write_back.py` | `Source`, which writes changes, and takes in those of other processes |
| `registry.py` | the table of this process's sources, through which the containers use this package |
| `parts.py` | functions that walk and copy values |
| `lost_changes.py` | the warning about an opaque object that was changed and never stored |
"""
