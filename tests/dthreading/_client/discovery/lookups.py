# SPDX-License-Identifier: Apache-2.0
"""Looks up a server's name, by default that of the group which the `serve` fixture has records for."""

from dthreading._client.discovery import resolve


def names(server: str = "locks.example.org") -> list[str]:
    return [found.name for found in resolve.endpoints(server)]
