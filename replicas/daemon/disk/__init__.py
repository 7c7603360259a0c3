# SPDX-License-Identifier: Apache-2.0
"""The daemon's disk I/O: log syncs, snapshots and backups, and the offline commands for a data directory."""
