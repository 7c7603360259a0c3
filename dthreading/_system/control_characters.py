# SPDX-License-Identifier: Apache-2.0
"""Keeps the control characters in users' text out of messages, where they could forge a line or steer a terminal.

A *control character* is here any that is not printable, except for the spaces and joiners of ordinary writing. Those
must stay as they are in an advised command, or it would name another object.
"""

from typing import Final

__all__ = ["escape_controls", "is_control"]

_SPACES_AND_JOINERS: Final = frozenset(
    "\u00a0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a\u202f\u205f\u3000\u200c\u200d"
)


def is_control(character: str) -> bool:
    """Whether the character must not be printed as it is."""
    return not character.isprintable() and character not in _SPACES_AND_JOINERS


def escape_controls(text: str) -> str:
    """Spells control characters as Python does. All else is unchanged, so the text may contain an advised command."""
    if text.isprintable():
        return text
    return "".join(repr(character)[1:-1] if is_control(character) else character for character in text)
