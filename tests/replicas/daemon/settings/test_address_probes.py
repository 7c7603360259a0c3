# SPDX-License-Identifier: Apache-2.0
"""Asking the operating system which addresses are this machine's."""

import socket

import pytest

from replicas.daemon.settings import placement
from replicas.daemon.settings.address import Address


def test_unsupported_address_family_is_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    """A name may have an IPv6 address though the kernel lacks IPv6. AF_UNSPEC fails in the same way on any kernel."""
    resolved = [(socket.AF_UNSPEC, "::1"), (socket.AF_INET, "127.0.0.1")]
    monkeypatch.setattr(placement, "resolve", lambda address: resolved)
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        address = Address(*server.getsockname())
        assert placement.is_on_this_machine(address)
        assert placement.source_address_for(address) == "127.0.0.1"
