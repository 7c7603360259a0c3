# SPDX-License-Identifier: Apache-2.0
"""Shares a process's private objects with the children that it forks."""
