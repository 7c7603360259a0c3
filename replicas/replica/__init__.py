# SPDX-License-Identifier: Apache-2.0
"""One replica without I/O: joins consensus and the state, and serves clients, peers and operators."""
