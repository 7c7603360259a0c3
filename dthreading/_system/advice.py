# SPDX-License-Identifier: Apache-2.0
"""Builds the command lines that messages advise. `tests/project/test_advice.py` checks that none is written by hand.

People paste such a command into a shell whose settings may name another group and namespace, so it must name its own.
A client adds them with `advised_commands`, and a replica adds its group's servers with `advice_in_replies`.

Outside Windows, one spelling serves dash, bash, zsh and fish. It has no control characters, since it is printed.
"""

import re
import shlex
import sys
from collections.abc import Sequence
from typing import Final

from dthreading._system.control_characters import escape_controls, is_control

__all__ = ["Options", "assignment", "command_line", "option_words", "quoted", "shell_line"]

type Options = Sequence[tuple[str, str]]
"""Each option with its value, as `("--namespace", "shop")`."""

_EXPANDED: Final = r"^[=%]|[:=]="
"""What `shlex` leaves unquoted, although zsh expands `=ls`, also within an assignment, and fish expands `%self`."""

_LOST_BY_SHELL: Final = r"\n\Z|[\0\ud800-\udc7f\udd00-\udfff]"
"""A shell drops the last newline of `printf`. No argument has a NUL, or a surrogate that stands for no byte."""


def command_line(subcommand: str, *arguments: object, options: Options = ()) -> str:
    """The line that runs `dthreading` in a shell.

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
    """A command as it is typed into this system's shell."""
    return " ".join(quoted(str(word)) for word in words)


def assignment(variable: str, value: str) -> str:
    """`VARIABLE=value` as it is typed into this system's shell. The `set` of cmd.exe keeps quotes around a value."""
    if sys.platform != "win32":
        return f"{variable}={quoted(value)}"
    has_operator = any(character in value for character in "&|<>^")
    return f'"{variable}={value}"' if has_operator else f"{variable}={value}"


def quoted(word: str) -> str:
    """A word as it is typed into this system's shell."""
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
    """Whether a program gets exactly this word if it is `quoted`."""
    if sys.platform == "win32":
        return not any(map(is_control, word))
    return not re.search(_LOST_BY_SHELL, word)
