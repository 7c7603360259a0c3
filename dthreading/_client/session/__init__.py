# SPDX-License-Identifier: Apache-2.0
"""A client's session, without I/O: numbered calls, resending, the lease, and what a lost session means."""
