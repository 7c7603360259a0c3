# SPDX-License-Identifier: Apache-2.0
"""Adds options to the commands in a replica's finished text, by searching its English for them.

This is for texts that cannot be built again by whoever shows them. A replica's replies are frozen below
FREE_TEXTS_SINCE, and their sender does not know how the reader names the group. So the patterns must also match what
the previous release sends. They also complete a replica's problems and log. A client's own message uses
`advice.command_line` instead.
"""

import re
from typing import Final

from dthreading._system.advice import Options, option_words, quoted

__all__ = ["with_options"]

_CHANGING: Final = ("delete", "members", "release", "resize")
_READING: Final = ("backup", "locks", "sessions", "show", "status", "top", "why")
"""The subcommands to which `with_options` adds options: those that change something, and those that only read."""

_WORD: Final = r"""(?:[^\s`'"]|'[^']*'|"[^"]*")+"""
"""One word of a command, as `advice.quoted` of any release writes it."""
_COMMAND: Final = rf"(?<=`)dthreading (?P<subcommand>{'|'.join(_CHANGING + _READING)})(?: {_WORD})*(?=`)"
_USERS_NAME: Final = r"""(?<!\w)(?:'(?:[^'\\\n]|\\.)*'|"(?:[^"\\\n]|\\.)*")"""
"""A name as `repr` shows it. It is the user's text, so a command inside it is left alone."""
_UNQUOTED_ADDRESS: Final = r"""(dthreading members (?:add|replace \d+) )((?:\[|unix:)[^'"]*)"""
"""A command in a leader's reply, with an IPv6 address or a path. No release's leader quotes the address."""


def with_options(text: str, options: Options, *, for_changes: Options = ()) -> str:
    """Adds options to each command that stands between backticks in `text`, except for options that it already has.

    The options in `for_changes` are added only to commands that change something.
    """

    def completed(found: re.Match[str]) -> str:
        if found["subcommand"] is None:  # a user's name
            return found[0]
        command = found[0]
        is_completed = " --servers " in command  # then its address is quoted already
        if not is_completed and (reply := re.fullmatch(_UNQUOTED_ADDRESS, command)):
            command = reply[1] + quoted(reply[2])
        words = re.findall(_WORD, command)
        end = words.index("--") if "--" in words else len(words)
        wanted = dict([*for_changes, *options] if found["subcommand"] in _CHANGING else options)
        missing = [(name, value) for name, value in wanted.items() if name not in words[:end]]
        return " ".join([*words[:end], *map(quoted, option_words(missing)), *words[end:]])

    return re.sub(f"{_USERS_NAME}|{_COMMAND}", completed, text) if "`dthreading " in text else text
