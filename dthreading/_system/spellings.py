# SPDX-License-Identifier: Apache-2.0
"""Reads the values of settings as people write them, for clients and servers alike.

Quotes around a value are dropped: `docker run --env-file` and some other launchers pass them on.
"""

# ruff: noqa: PTH111 - pathlib takes longer than all that is imported here

from __future__ import annotations

import os
from typing import Final

__all__ = ["NOT_A_PATH", "address_of", "addresses_of", "expanded", "flag_of", "is_secret", "seconds_of", "unquoted"]

NOT_A_PATH: Final = "is a secret itself: save it in a file that others cannot read, and give the path of that file"
"""The error for a value that `is_secret`. It follows the setting's name, and never the value."""

SECRET_DIGITS_MIN: Final = 60
"""A secret has 64 hexadecimal digits, and `xxd -p` breaks its lines after 60."""

_TRUE: Final = frozenset({"1", "true", "yes", "on"})
_FALSE: Final = frozenset({"0", "false", "no", "off"})

_SECONDS_PER_UNIT: Final = {
    "ms": 0.001,
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hour", "hours"), 3600),
}


def unquoted(text: str) -> str:
    """The text without the white space and the pair of quotes around it."""
    text = text.strip()
    quote = text[:1]
    is_quoted = quote in {'"', "'"} and text.endswith(quote) and text.count(quote) == 2
    return text[1:-1].strip() if is_quoted else text


def flag_of(text: str) -> bool:
    """The value of 1, true, yes or on, and of 0, false, no or off, in any letter case.

    Raises:
        ValueError: it is none of them.

    """
    word = unquoted(text).lower()
    if word not in _TRUE | _FALSE:
        raise ValueError(text)
    return word in _TRUE


def seconds_of(text: str) -> float:
    """The seconds in `10`, `10s`, `500ms`, `2 min` or `1h`.

    Raises:
        ValueError: it is no such duration.

    """
    word = unquoted(text).lower()
    number = word.rstrip("abcdefghijklmnopqrstuvwxyz")
    factor = _SECONDS_PER_UNIT.get(word[len(number) :])
    return float(word) if factor is None else float(number) * factor


def expanded(path: str) -> str:
    """The path, with the home folder in place of a leading `~` or `~user`.

    Raises:
        ValueError: there is no such home folder; the message begins with a verb.

    """
    if path.lstrip().startswith(('"', "'")):
        path = unquoted(path)
    found = os.path.expanduser(path)
    if found.startswith("~") and not os.path.lexists(found):
        raise ValueError(f"begins with {found.partition('/')[0]}, which is no known home folder: write the full path")
    return found


def is_secret(path: str) -> bool:
    """Whether a secret, a grant or a private key was pasted in place of this path. Folders and existing files may be
    named after a digest.
    """
    if len(path) < SECRET_DIGITS_MIN or os.path.lexists(os.path.expanduser(path)):
        return False
    name = path.replace("\\", "/").rpartition("/")[2]
    words = "".join(character if character.isalnum() or character in "._-" else " " for character in name).split()
    has_key = any(len(word) >= SECRET_DIGITS_MIN and not word.lower().strip("0123456789abcdef") for word in words)
    return has_key or "PRIVATE KEY-----" in path


def address_of(text: str) -> str:
    """An address without `tcp://`, and with `unix:/path` for `unix:///path` or `unix:~/path`. It is not checked."""
    address = unquoted(text)
    scheme, colon, rest = address.partition(":")
    if scheme.lower() == "tcp" and rest.startswith("//"):
        return rest[2:].removesuffix("/")
    if scheme.lower() == "unix" and colon and rest.startswith(("/", "~")):
        return f"unix:{os.path.expanduser(rest[2:] if rest.startswith(('///', '//~')) else rest)}"
    return address


def addresses_of(text: str) -> list[str]:
    """Each `address_of` in a list with commas, which may end with one. Other empty items are kept, as mistakes."""
    return [address_of(item) for item in unquoted(text).removesuffix(",").split(",")]
