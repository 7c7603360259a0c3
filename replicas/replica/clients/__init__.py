# SPDX-License-Identifier: Apache-2.0
"""The connected clients: their pending calls, forwarding to the leader, and quotas."""
