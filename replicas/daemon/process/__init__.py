# SPDX-License-Identifier: Apache-2.0
"""The daemon's process: its event loop, log output, garbage collector and exit codes."""
