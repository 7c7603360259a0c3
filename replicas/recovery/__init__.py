# SPDX-License-Identifier: Apache-2.0
"""The commands that inspect, restore and salvage data while no replica runs.

- `commands.py` has the commands themselves, and all that they print.
- `salvage.py` reads a data directory, whether it is whole or damaged, and `database.py` recovers a database.
- `lenient_replay.py` applies a log that has gaps, and `lost_objects.py` follows the objects across those gaps.
"""
