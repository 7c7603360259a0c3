# SPDX-License-Identifier: Apache-2.0
"""The operating system, as both sides use it: processes, sockets, files and platforms."""
