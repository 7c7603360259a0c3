# SPDX-License-Identifier: Apache-2.0
"""What replicas report to people: problems, deadlocks and lists of objects."""
