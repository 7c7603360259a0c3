# SPDX-License-Identifier: Apache-2.0
"""Authentication and access: the handshake, secrets, grants, rights and TLS."""
