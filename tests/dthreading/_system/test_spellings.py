# SPDX-License-Identifier: Apache-2.0
"""Flags, durations, addresses and paths as people write them."""

import pytest

from dthreading._system.config_files import addresses_of, expanded, flag_of, seconds_of


def test_flag_spellings():
    assert all(map(flag_of, ["1", "true", "True", "YES", "on", '"true"', " 'On'\r"]))
    assert not any(map(flag_of, ["0", "false", "No", "OFF"]))
    with pytest.raises(ValueError, match="maybe"):
        flag_of("maybe")


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("10", 10), ("10s", 10), ("10 S", 10), ('"2.5s"', 2.5), ("500ms", 0.5), ("2m", 120), ("2 min", 120), ("1h", 3600)],
)
def test_seconds_with_units(text, seconds):
    assert seconds_of(text) == seconds


@pytest.mark.parametrize("text", ["s", "ten", "10 parsecs", "1,5", "1m30s"])
def test_seconds_invalid(text):
    with pytest.raises(ValueError, match="convert"):
        seconds_of(text)


@pytest.mark.parametrize(
    "text", ["a:1,b:2", "a:1, b:2, ", '"a:1,b:2,"', '"a:1","b:2"', "tcp://a:1,TCP://b:2/", "'a:1' , b:2\r"]
)
def test_addresses_spellings(text):
    assert addresses_of(text) == ["a:1", "b:2"]


def test_addresses_of_sockets_and_of_hosts_named_like_schemes(monkeypatch):
    monkeypatch.setenv("HOME", "/home/ada")
    assert addresses_of("unix:///run/s,UNIX:/run/S,unix:~/s,tcp:1") == [
        "unix:/run/s", "unix:/run/S", "unix:/home/ada/s", "tcp:1",
    ]  # fmt: skip


def test_expanded_home(monkeypatch):
    monkeypatch.setenv("HOME", "/home/ada")
    assert [expanded(path) for path in ("~/a", '"~/a b"', "a/~", "/a ")] == [
        "/home/ada/a",
        "/home/ada/a b",
        "a/~",
        "/a ",
    ]
    with pytest.raises(ValueError, match="~no-such-user, which is no known home folder"):
        expanded("~no-such-user/a")
