# SPDX-License-Identifier: Apache-2.0
"""Parsing and formatting addresses."""

import pytest

from replicas.daemon.settings.address import Address, BadOptions


@pytest.mark.parametrize(
    ("text", "host", "port", "path"),
    [
        ("127.0.0.1:7450", "127.0.0.1", 7450, ""),
        ("localhost:0", "localhost", 0, ""),
        ("[::1]:7450", "::1", 7450, ""),
        ("unix:/run/x.sock", "", 0, "/run/x.sock"),
    ],
)
def test_address_parse_and_str_round_trip(text: str, host: str, port: int, path: str) -> None:
    address = Address.parse(text)
    assert address == Address(host, port, path)
    assert str(address) == text
    assert address.is_local


NO_ADDRESSES = ["", "7450", "127.0.0.1", "127.0.0.1:70000", "::1:7450", "unix:x", "a:b:1", "h:-1", "unix:/\udcff"]
"""The last is a path that is not UTF-8, which could not be sent to other replicas or clients."""


@pytest.mark.parametrize("text", NO_ADDRESSES)
def test_invalid_address_raises_bad_options(text: str) -> None:
    with pytest.raises(BadOptions, match="is not an address"):
        Address.parse(text)


@pytest.mark.parametrize("text", ["192.0.2.1:7450", "0.0.0.0:7450", "[::]:7450", "localhost.example.org:7450"])
def test_address_beyond_loopback_is_not_local(text: str) -> None:
    assert not Address.parse(text).is_local


def test_length_limit_counts_bytes() -> None:
    assert Address.parse("büro:1", bytes_max=7).host == "büro"
    with pytest.raises(BadOptions, match="none is longer than 6 bytes"):
        Address.parse("büro:1", bytes_max=6)
