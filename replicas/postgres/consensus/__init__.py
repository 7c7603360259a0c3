# SPDX-License-Identifier: Apache-2.0
"""Orders the log through a database in place of Paxos, without I/O.

`database_log.py` has the protocol. `requests.py` defines its requests to the database, and their answers.
"""
