# SPDX-License-Identifier: Apache-2.0
"""Multi-Paxos with a stable leader, without I/O."""
