# SPDX-License-Identifier: Apache-2.0
"""The client's I/O: finding a replica, the socket, the service thread, and how a call waits for its answer.

`runtime` holds the process's one `client`, which makes calls and waits for them; `event_loops` does so for coroutines.
Its `service` thread finds the group (`discovery`, `resolve`, `server_rotation`, `embedded`), connects (`dialer`) and
keeps the session alive. Callers write to the `link` themselves, and mostly read from it too (`reader`).
`session_events` reports on the session to the user, and `admin_client` sends operators' queries to one replica.
`notifier`, `os_calls` and `service_errors` keep the service thread running, whatever the program patches or closes.
"""
