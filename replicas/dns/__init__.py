# SPDX-License-Identifier: Apache-2.0
"""DNS records of the group's members, served by each replica or kept in Amazon Route 53.

All of it runs in a separate process beside the replica (`dns_main.py`), which gets the membership through a pipe. So
neither a flood of queries nor a slow Route 53 delays a heartbeat.
"""
