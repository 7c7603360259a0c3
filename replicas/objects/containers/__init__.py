# SPDX-License-Identifier: Apache-2.0
"""The containers on the replicas: their entries, expiry, turns and large changes.

One class, `Container`, serves Dict, Namespace, Value, Set, List and Array. It is built in three layers:

- `entries.py`: stores the entries, lets them expire, wakes the callers that wait for a change, and hands out turns.
- `large_changes.py`: applies a change of many entries in parts, and defers other calls meanwhile.
- `container.py`: the operations that clients call, reading in pages, and a container's part of a transaction.
"""
