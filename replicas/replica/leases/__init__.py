# SPDX-License-Identifier: Apache-2.0
"""Session leases: when the leader renews them, and when it lets them expire."""
