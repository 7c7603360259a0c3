# SPDX-License-Identifier: Apache-2.0
"""What replicas send to operators: problems, deadlocks, lists of objects and backups."""
