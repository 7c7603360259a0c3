# SPDX-License-Identifier: Apache-2.0
"""Builds the `dthreading` commands that messages advise, and keeps users' text from forging a message.

People paste such a command into a shell whose settings may name another group and namespace, so the command must name
its own. A client adds them in `_client.discovery.advice`, and a replica adds its group's servers.
`tests/project/test_advice.py` checks that no command is written by hand. Outside Windows, one spelling serves dash,
bash, zsh and fish.

A name or label from a user may contain control characters, which could forge a line of a message or steer a terminal.
So they are escaped, also in commands. A *control character* is here any that is not printable, except for the spaces
and joiners of ordinary writing. Those must stay as they are in an advised command, or it would name another object.
"""

import re
import shlex
import sys
from collections.abc import Sequence
from typing import Final

# --- Control characters

_SPACES_AND_JOINERS: Final = frozenset(
    "\u00a0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a\u202f\u205f\u3000\u200c\u200d"
)


def is_control(character: str) -> bool:
    """Returns whether the character must not be printed as it is."""
    return not character.isprintable() and character not in _SPACES_AND_JOINERS


def escape_controls(text: str) -> str:
    """Spells control characters as Python does. All else is unchanged, so the text may contain an advised command."""
    if text.isprintable():
        return text
    return "".join(repr(character)[1:-1] if is_control(character) else character for character in text)


# --- Building a command

type Options = Sequence[tuple[str, str]]
"""Each option with its value, as `("--namespace", "shop")`."""

_EXPANDED: Final = r"^[=%]|[:=]="
"""Matches the words that `shlex` leaves unquoted, although zsh expands `=ls`, also in an assignment, and fish `%self`.
"""

_LOST_BY_SHELL: Final = r"\n\Z|[\0\ud800-\udc7f\udd00-\udfff]"
"""Matches what cannot be typed: a last newline, which a shell drops, a NUL, or a surrogate that stands for no byte."""


def command_line(subcommand: str, *arguments: object, options: Options = ()) -> str:
    """Returns the line that runs `dthreading` in a shell.

    The options come last where they can, so that the line begins in the same way for every group and namespace. If a
    value cannot be typed, only the subcommand is named: a similar value could be that of another object.
    """
    start = ["dthreading", *subcommand.split()]
    if not all(_can_be_typed(str(word)) for word in (*arguments, *option_words(options))):
        return shell_line(*start)
    if any(str(argument).startswith("-") for argument in arguments):
        return shell_line(*start, *option_words(options), "--", *arguments)
    return shell_line(*start, *arguments, *option_words(options))


def option_words(options: Options) -> list[str]:
    """The options as arguments of a program. A value that begins with a dash would look like an option on its own."""
    words = []
    for name, value in options:
        words += [f"{name}={value}"] if value.startswith("-") else [name, value]
    return words


def shell_line(*words: object) -> str:
    """Returns a command as it is typed into this system's shell."""
    return " ".join(quoted(str(word)) for word in words)


def assignment(variable: str, value: str) -> str:
    """`VARIABLE=value` as it is typed into this system's shell. The `set` of cmd.exe keeps quotes around a value."""
    if sys.platform != "win32":
        return f"{variable}={quoted(value)}"
    has_operator = any(character in value for character in "&|<>^")
    return f'"{variable}={value}"' if has_operator else f"{variable}={value}"


def quoted(word: str) -> str:
    """Returns a word as it is typed into this system's shell."""
    if sys.platform == "win32":
        return _quoted_for_cmd(escape_controls(word))
    if any(map(is_control, word)):
        return _printed_by_shell(word)
    if not word:
        return "''"
    # In fish, a backslash is an escape even between single quotes, so it is written outside of them.
    return "\\\\".join(_quoted_part(part) for part in word.split("\\"))


def _quoted_part(part: str) -> str:
    """Quotes a text without backslashes, if it needs that."""
    if not part:
        return ""
    spelling = shlex.quote(part)
    return f"'{part}'" if spelling == part and re.search(_EXPANDED, part) else spelling


def _printed_by_shell(word: str) -> str:
    """Has `printf` make the word from octal escapes, since the shells have no escapes of their own in common."""
    data = word.encode(errors="surrogateescape" if _can_be_typed(word) else "backslashreplace")
    escaped = re.sub(rb"[^\w ./:]", lambda byte: b"\\%03o" % ord(byte[0]), data).decode()
    return f"\"$(printf '{escaped}')\""


def _quoted_for_cmd(word: str) -> str:
    if shlex.quote(word) == word:
        return word
    # Backslashes are escapes only before a quote. Unlike a backslash, a second quote keeps cmd.exe in the string.
    escaped = re.sub(r'\\+(?="|\Z)', lambda backslashes: backslashes[0] * 2, word).replace('"', '""')
    return f'"{escaped}"'


def _can_be_typed(word: str) -> bool:
    """Returns whether a program gets exactly this word if it is `quoted`."""
    if sys.platform == "win32":
        return not any(map(is_control, word))
    return not re.search(_LOST_BY_SHELL, word)


# --- Adding options to the commands in a finished text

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

    This is for a replica's texts, which cannot be built again by whoever shows them. A replica's replies are frozen
    below FREE_TEXTS_SINCE, and their sender does not know how the reader names the group. So the patterns must also
    match the texts of release 0.15.0. They also complete a replica's problems and log. A client's own message uses
    `command_line` instead.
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


# --- Phrases by which a client recognizes damage in the last message of the embedded replica

IS_DAMAGED: Final = " is damaged"
"""Occurs in each refusal that is due to damaged data. The client then starts no replica until a file has changed.

The client and the replica may be of different releases, so the wording of this phrase and the next must not change.
"""

IS_DAMAGED_BY_BUG: Final = f"{IS_DAMAGED} by a bug in dthreading"
"""Occurs in the last message of a replica that a bug has stopped, at its start or later."""
