# SPDX-License-Identifier: Apache-2.0
"""The group's names: what DNS says of its members, served by each replica or kept at Amazon.

All of it runs in a process of its own beside the replica (`dns_main.py`), which hears of the members by a pipe. So
whatever strangers ask of port 53, and however long Amazon takes, no heartbeat waits for it.
"""
