# SPDX-License-Identifier: Apache-2.0
"""A log that a database keeps, in the place of Paxos. No I/O here: `replicas.daemon.database` has PostgreSQL."""
