# SPDX-License-Identifier: Apache-2.0
"""A client's session as a state machine without I/O: numbered calls, resending, and the lease."""
