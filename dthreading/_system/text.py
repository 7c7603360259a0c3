# SPDX-License-Identifier: Apache-2.0
"""Decodes configuration files, and parses the addresses and paths that occur in settings."""

import os
import socket
from encodings import utf_8_sig

__all__ = ["absolute", "family_of", "is_numeric", "rows_of", "suggested_unix_address", "text_of"]


def text_of(data: bytes) -> str:
    """Decodes a file's UTF-8 data, and drops a byte-order mark.

    Raises:
        ValueError: the data is not UTF-8. The caller puts the file's name before the message.

    """
    try:
        return utf_8_sig.decode(data)[0]  # a lookup by name fails while the interpreter shuts down
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ValueError(f"is not saved in UTF-8 (line {line}): save it as that") from None


def rows_of(path: str) -> list[list[str]]:
    """The words of each line of a file such as /etc/hosts, without comments. Empty if the file cannot be read."""
    try:
        with open(path, "rb") as file:
            lines = file.read().decode(errors="replace").splitlines()
    except OSError:
        return []
    rows = []
    for line in lines:
        content, _, _ = line.partition("#")
        if words := content.split():
            rows.append(words)
    return rows


def absolute(path: str) -> str:
    """An absolute, normalized path.

    Unlike `os.path.abspath` it keeps "..", since `link/..` need not be the folder that contains a symbolic link.
    """
    if os.altsep:  # Windows itself removes ".." before it follows links
        return os.path.abspath(path)
    parts = [part for part in path.split(os.sep) if part not in {"", os.curdir}]
    base = os.sep if os.path.isabs(path) else os.getcwd()
    return os.path.join(base, *parts)


def suggested_unix_address(address: str) -> str:
    """`unix:/path` for an address that is a path without that prefix; "" for any other."""
    if not address.startswith(("/", "./", "../", "~")):
        return ""
    return f"unix:{os.path.abspath(os.path.expanduser(address))}"


def family_of(host: str) -> int | None:
    """The address family of a numeric host; None for a name."""
    unscoped, _, _ = host.partition("%")  # an IPv6 address may end with its interface, as in `fe80::1%eth0`
    for family, address in ((socket.AF_INET, host), (socket.AF_INET6, unscoped)):
        try:
            socket.inet_pton(family, address)
        except OSError, ValueError:
            continue
        return family
    return None


def is_numeric(host: str) -> bool:
    """Whether the host is a numeric address, not a name."""
    return family_of(host) is not None
