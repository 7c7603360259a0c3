# SPDX-License-Identifier: Apache-2.0
"""The replicated state: what each entry of the log does to sessions, call slots and objects, on every replica alike.

Read `core.py` first. It dispatches each entry to the other modules.

- `core.py`: the class `Machine`. `state.py` has its interface for the other modules, and the effects of an entry.
- `log_commands.py`: the commands that an entry can hold, and their encoding.
- `sessions.py` and `session_commands.py`: the data of sessions, and how they open and end.
- `call_checks.py`: applies each call only once, and answers reads without an entry.
- `attachments.py`, `lifetimes.py` and `deletions.py`: how sessions reach objects, and how long objects last.
- `alarms.py`: moves the clock, and wakes objects. `garbage.py` frees large dicts a part at a time.
- `class_commands.py`: adds, replaces and removes users' classes.
- `roster.py` and `revocations.py`: the group's members, and its revoked grants.
- `snapshot_records.py`, `snapshot_writer.py`, `snapshot_loader.py` and `snapshot_trial.py`: snapshots.
- `quarantine.py`, `bugs.py` and `audit.py`: confining, describing and detecting our own bugs.
- `permanent_data.py`: tells whether entries have changed data that must survive a reboot.
- `reports/`: answers for operators, which only read the state.
"""
