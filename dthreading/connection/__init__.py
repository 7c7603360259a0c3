# SPDX-License-Identifier: Apache-2.0
"""The client's I/O: finding a replica, the socket, the service thread, and how a call waits for its answer.

`runtime` has the process's one `client`, which makes calls and gives them up. Its `service` thread finds the group
(`discovery`, `resolve`, `server_rotation`, `embedded`), is taken up by it (`dialer`) and keeps the session alive; the
callers write to the `link` themselves, and mostly read from it (`reader`). `session_events` tells the user what becomes
of the session, `admin_client` puts questions to one replica, `unused_objects` has what the program has let go of, and
`client_credentials` what shows who we are. `service_thread`, `service_errors`, `notifier` and `os_calls` keep that
thread at work, whatever the program does to the ground that it stands on.
"""
