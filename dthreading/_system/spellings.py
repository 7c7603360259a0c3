# SPDX-License-Identifier: Apache-2.0
"""Reads the values of settings as people write them, for clients and servers alike.

Quotes around a value are dropped: `docker run --env-file` and some other launchers pass them on.
"""

# ruff: noqa: PTH111 - pathlib takes longer than all that is imported here

import os
import re
from typing import Final

__all__ = [
    "NOT_A_PATH",
    "address_of",
    "addresses_of",
    "comma_advice",
    "expanded",
    "flag_of",
    "is_secret",
    "seconds_of",
    "unquoted",
]

NOT_A_PATH: Final = "is a secret itself: save it in a file that others cannot read, and give the path of that file"
"""The message for a value that `is_secret`. Callers prefix the setting's name, and must not show the value."""

SECRET_DIGITS_MIN: Final = 60
"""So many hexadecimal digits in a row are taken for a secret. It has 64, but `xxd -p` breaks its lines after 60."""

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
    if quote in {'"', "'"} and text.endswith(quote) and text.count(quote) == 2:
        return text[1:-1].strip()
    return text


def flag_of(text: str) -> bool:
    """The value of 1, true, yes or on, and of 0, false, no or off, in any letter case.

    Raises:
        ValueError: the text is none of these words.

    """
    word = unquoted(text).lower()
    if word not in _TRUE | _FALSE:
        raise ValueError(text)
    return word in _TRUE


def seconds_of(text: str) -> float:
    """The seconds in `10`, `10s`, `500ms`, `2 min` or `1h`.

    Raises:
        ValueError: the text is not a duration.

    """
    word = unquoted(text).lower()
    number = word.rstrip("abcdefghijklmnopqrstuvwxyz")
    unit = word.removeprefix(number)
    if unit in _SECONDS_PER_UNIT:
        return float(number) * _SECONDS_PER_UNIT[unit]
    return float(word)


def expanded(path: str) -> str:
    """The path, with the home folder in place of a leading `~` or `~user`.

    Raises:
        ValueError: there is no such home folder; the caller puts the setting's name before the message.

    """
    if path.lstrip().startswith(('"', "'")):
        path = unquoted(path)
    path = os.path.expanduser(path)
    if path.startswith("~") and not os.path.lexists(path):
        home, _, _ = path.partition("/")
        raise ValueError(f"begins with {home}, which is no known home folder: write the full path")
    return path


def is_secret(path: str) -> bool:
    """Whether a secret, a grant or a private key was pasted in place of a path.

    A real path may contain a digest, which looks like a secret. So the answer is False if the file exists, and
    hexadecimal digits count only in the last part of the path.
    """
    if len(path) < SECRET_DIGITS_MIN or os.path.lexists(os.path.expanduser(path)):
        return False
    if "PRIVATE KEY-----" in path:
        return True
    _, _, name = path.replace("\\", "/").rpartition("/")
    return any(_is_hex_secret(word) for word in re.findall(r"[\w.-]+", name))


def _is_hex_secret(word: str) -> bool:
    return len(word) >= SECRET_DIGITS_MIN and set(word.lower()).issubset("0123456789abcdef")


def address_of(text: str) -> str:
    """Normalizes an address without checking it.

    `tcp://host:port` becomes `host:port`, `unix:///path` becomes `unix:/path`, and the `~` in `unix:~/path` is
    expanded.
    """
    address = unquoted(text)
    scheme, _, rest = address.partition(":")
    if scheme.lower() == "tcp" and rest.startswith("//"):
        return rest.removeprefix("//").removesuffix("/")
    if scheme.lower() == "unix" and rest.startswith(("/", "~")):
        if rest.startswith(("///", "//~")):
            rest = rest.removeprefix("//")
        return f"unix:{os.path.expanduser(rest)}"
    return address


def addresses_of(text: str) -> list[str]:
    """Splits a comma-separated list, and normalizes each address.

    A trailing comma is allowed. Other empty items are kept, so that the caller reports them.
    """
    return [address_of(item) for item in unquoted(text).removesuffix(",").split(",")]


def comma_advice(address: str) -> str:
    """A suffix for the error about an invalid address, if it looks like a list with the wrong separator; else ""."""
    if re.search(r"[;\s]", address):
        return "; separate addresses with commas"
    return ""
