# SPDX-License-Identifier: Apache-2.0
"""Connections with clients, operators and other replicas: sockets, framing, TLS and authentication.

From the bottom up:

- `listener.py` binds sockets, and `streams.py` reads and writes them, with or without TLS.
- `connections.py` splits a stream into frames. It has the base class of all connections.
- `clients.py` authenticates accepted connections, and serves those of clients and operators. `back_pressure.py` pauses
  a client that sends too much.
- `peers.py` keeps the links between replicas, and `link_protocol.py` has the rules for opening and watching a link.
- `admin_client.py` lets a replica query the members as an operator would.

`credentials.py` loads secrets and certificates, `issuers.py` finds a certificate's issuers, and `revocation.py` closes
the connections whose credentials are no longer valid. `http_server.py` serves the metrics and the page.
"""
