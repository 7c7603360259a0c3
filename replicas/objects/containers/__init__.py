# SPDX-License-Identifier: Apache-2.0
"""The containers on the replicas: their entries, expiry, turns and large changes.

One class, `Container`, serves Dict, Namespace, Value, Set, List and Array. It has a part for each of its jobs:

- `container.py`: the operations that clients call, reading in pages, and a container's part of a transaction.
- `entries.py`: `EntryStore` stores the entries, counts their bytes, and lets them expire.
- `turns.py`: `Turns` lets the rivals for a key, or for the whole container, write one after the other.
- `large_changes.py`: `BatchWriter` applies a change of many entries in parts, and `DeferredCalls` holds back other
  calls meanwhile.
"""
