# SPDX-License-Identifier: Apache-2.0
"""The connection to a replica, and the service thread that keeps the session alive.

The service thread connects (`dialer`, `move`) and renews the lease. Callers write to the `link` themselves, and
mostly read from it too (`reader`). `session_events` reports the session's state to the user.
"""
