# SPDX-License-Identifier: Apache-2.0
"""Connections with clients, operators and other replicas: sockets, framing, TLS and authentication."""
