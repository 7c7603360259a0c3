# SPDX-License-Identifier: Apache-2.0
"""The connected clients: their pending calls, forwarding to the leader, and quotas.

- `admission.py` checks each call, and `session_messages.py` handles a client's other messages.
- `client_table.py` records the connections and their pending commands.
- `session_binder.py` binds sessions to connections.
- `routing.py` gets each command to the leader, and `forwarding.py` carries a follower's commands there in order.
- `rounds.py` decides when a leader proposes its queued commands, and `held_commands.py` which of them can wait.
- `refusals.py` refuses calls before they reach the log. `quotas.py` checks the quotas that `quota_limits.py` defines.
- `call_logs.py` opens and closes the files through which the embedded group's clients call a busy queue.
"""
