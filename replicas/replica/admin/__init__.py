# SPDX-License-Identifier: Apache-2.0
"""Operators' queries and commands, and deadlock detection."""
