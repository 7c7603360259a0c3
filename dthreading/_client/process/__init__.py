# SPDX-License-Identifier: Apache-2.0
"""The client's process: its threads, tasks, interpreter and logging."""
