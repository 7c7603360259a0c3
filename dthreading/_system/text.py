# SPDX-License-Identifier: Apache-2.0
"""Parses what people write: text files with or without a byte-order mark, addresses and paths."""

from __future__ import annotations

import codecs
import os
import socket
from typing import Final

__all__ = ["absolute", "family_of", "is_numeric", "rows_of", "suggested_unix_address", "text_of"]

UTF16_MARKS: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)

SNIFFED_BYTES: Final = 64
"""How many bytes are checked for UTF-16 without a mark. Our files are ASCII, so every other byte would be zero."""


def text_of(data: bytes, errors: str = "strict") -> str:
    """The text, without a byte-order mark; `errors` as for `bytes.decode`.

    Raises:
        ValueError: it is not UTF-8; the message begins with a verb and says what to do.

    """
    even, odd = data[:SNIFFED_BYTES:2], data[1:SNIFFED_BYTES:2]
    if data.startswith(UTF16_MARKS) or (len(odd) > 1 and any(even) is not any(odd)):
        raise ValueError("is saved in UTF-16: save it as UTF-8")
    data = data.removeprefix(codecs.BOM_UTF8)
    try:
        return data.decode(errors=errors)  # not as "utf-8-sig", which is a module that may not be loaded yet
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ValueError(f"is not saved in UTF-8 (line {line}): save it as that") from None


def rows_of(path: str) -> list[list[str]]:
    """The words of each line of a file of the system's, without comments; none where it cannot be read."""
    try:
        with open(path, "rb") as file:
            lines = file.read().decode(errors="replace").splitlines()
    except OSError:
        return []
    return [words for line in lines if (words := line.partition("#")[0].split())]


def absolute(path: str) -> str:
    """An absolute, normalized path. Unlike `os.path.abspath` it keeps "..", which may follow a symbolic link."""
    if os.altsep:  # Windows, which has drives, and follows no link before ".."
        return os.path.abspath(path)
    parts = [part for part in path.split(os.sep) if part not in {"", os.curdir}]
    return os.path.join(os.sep if os.path.isabs(path) else os.getcwd(), *parts)


def suggested_unix_address(address: str) -> str:
    """`unix:/path` for an address that is a path without that prefix; "" for any other."""
    if not address.startswith(("/", "./", "../", "~")):
        return ""
    return f"unix:{os.path.abspath(os.path.expanduser(address))}"


def family_of(host: str) -> int | None:
    """The address family of a numeric host; None for a name."""
    # The `%eth0` of an IPv6 address says by which way it is reached.
    for family, address in ((socket.AF_INET, host), (socket.AF_INET6, host.partition("%")[0])):
        try:
            socket.inet_pton(family, address)
        except (OSError, ValueError):
            continue
        return family
    return None


def is_numeric(host: str) -> bool:
    """Whether the host is a numeric address, not a name."""
    return family_of(host) is not None
