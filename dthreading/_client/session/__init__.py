# SPDX-License-Identifier: Apache-2.0
"""A client's session as a state machine without I/O: numbered calls, resending, and the lease.

A *session* is a process's identity in the group. Its locks belong to the session, and are released when it ends. The
package `transport` feeds this state machine with messages and the time, so the simulator can run it too.

- `calls` has the data of one call, and defines the words for its states. Read it first.
- `core` has `ClientSession`, the state machine itself.
- `call_slots` numbers the calls, and `attachments` numbers the objects that they use.
- `lease` says how long the session may be assumed to be alive, and places the keepalives that renew it.
- `frames` encodes what the session sends, and `replies` interprets what it receives.
- `session_start` opens a session after closing the previous one.
"""
