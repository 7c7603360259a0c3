# SPDX-License-Identifier: Apache-2.0
"""The I/O around one replica: its process, event loop, clock, sockets and disk."""
