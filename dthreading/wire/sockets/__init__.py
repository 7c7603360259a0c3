# SPDX-License-Identifier: Apache-2.0
"""Socket options and Unix sockets, for both ends of a connection."""
