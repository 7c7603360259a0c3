# SPDX-License-Identifier: Apache-2.0
"""Orders the log through a database in place of Paxos, without I/O."""
