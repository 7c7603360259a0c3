# SPDX-License-Identifier: Apache-2.0
"""DNS records of the group's members, served by each replica or kept in Amazon Route 53.

All of it runs in a separate process beside the replica (`dns_main.py`), which gets the membership through a pipe. So
neither a flood of queries nor a slow Route 53 delays a heartbeat.

- `view.py` has the membership as it travels through the pipe, and `zone.py` turns it into records.
- `name_server.py` answers queries for those records.
- `route53.py` writes them to Route 53, and `route53_changes.py` works out what has to change there.
"""
