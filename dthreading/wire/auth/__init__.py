# SPDX-License-Identifier: Apache-2.0
"""Authentication and access: the handshake, secrets, grants, rights and TLS.

The *connector* is the side of a connection that has dialed, and the *acceptor* is the side that listens.

- `handshake` lets both sides prove who they are.
- `keys` reads and makes the secret file. `grants` defines the credentials that allow less than the secret.
- `rights` says what an authenticated connector may do.
- `tls_channel` encrypts a connection, and `certificates` derives the group's certificate from its secret.
"""
