# SPDX-License-Identifier: Apache-2.0
"""Carries the calls of threads and coroutines to the group: the client, its connection and its service thread."""
