# SPDX-License-Identifier: Apache-2.0
"""The group's members: joining, leaving, and upgrading to a new machine version.

- `membership.py` is the entry point. It routes requests to the leader.
- `member_requests.py` has the leader's answers, and its rules for changing the members.
- `learners.py` measures how a new replica catches up.
- `known_peers.py` decides which replicas this one connects to and accepts.
- `version_upgrade.py` raises the group's machine version.
- `capacity.py` limits the group's data to the capacity of its smallest member.
"""
