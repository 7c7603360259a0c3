# SPDX-License-Identifier: Apache-2.0
"""Describes this process to the group: its identity, its label, and whether its children outlive it.

A process is identified by a random *token*. It sends the group a `Note`, which says which process it is, since when it
runs, and whether children may outlive it. People see the process under its *label*.

A forked child has its parent's private objects, and the group does not know the child until it makes a call. The group
must not drop those objects just because the parent has ended. So a process that forks makes a pipe, whose write end all
its descendants inherit. Whoever closes that end last, at its exit, tells the group that the objects are no longer
needed. It first looks in /proc for a daemon, which may have closed the pipe with all its other descriptors.
"""

# ruff: noqa: PTH119 - the script is named as it was typed

import contextlib
import functools
import os
import re
import socket
import sys
from io import FileIO
from typing import Final, NamedTuple
lazy from collections.abc import Callable, Iterator, Sequence

from dthreading._system.descriptors import Pipe
from dthreading._system.modules.module_names import readable
from dthreading._system.os_calls import boottime, getpid, urandom
from dthreading._system.processes import Process, find, has_fork_without, own_program
from dthreading._system.start_directory import BEGAN_S
from dthreading.wire.messages import Note

# --- the token and the note

ENDED_MAX: Final = 16
"""The most processes that one note reports as ended. A note is sent as a name, whose length is limited."""

_TOKEN_BYTES: Final = 12


class _Family(NamedTuple):
    """A process that has forked, and the pipe that its descendants inherit."""

    maker: Process | None
    """The process that has forked. None if the system does not show it."""
    pipe: Pipe | None
    """The pipe. None if there was no descriptor for one."""


_tokens: Final[dict[int, str]] = {}
"""This process's random token. It is kept by pid, since a child's other fork hooks may make calls before ours runs."""
_families: Final[dict[str, _Family]] = {}
"""The families of this process and its ancestors, by the token of their maker."""
_ended: Final[list[str]] = []
"""The tokens of the processes that leave no descendant once this one exits."""
_program: Final = functools.cache(own_program)


def token() -> str:
    """The token of this process."""
    existing = _tokens.get(getpid())
    if existing is not None:
        return existing
    return _tokens.setdefault(getpid(), urandom(_TOKEN_BYTES).hex())  # racing threads all get the first one


def parent() -> str:
    """The token of the nearest ancestor that has forked with private objects; "" if there is none."""
    for maker_token in reversed(list(_families)):
        if maker_token != token():
            return maker_token
    return ""


def note() -> Note:
    """The note about this process, as of now."""
    age_ms = max(0, int((boottime() - BEGAN_S) * 1000))
    may_be_outlived = token() in _families
    ended = " ".join(_ended[-ENDED_MAX:])
    return Note(token(), _program(), age_ms, may_be_outlived, ended)


def before_fork() -> bool:
    """Prepares for a fork whose child inherits private objects. Returns True at this process's first such fork."""
    if token() in _families:
        return False
    maker = find(getpid())
    _families[token()] = _Family(maker, pipe=None)  # stays if no pipe can be made
    with contextlib.suppress(OSError):
        _families[token()] = _Family(maker, Pipe())
    return True


def before_exit() -> None:
    """Closes the pipes' write ends. Where no other process has one, the next note reports the pipe's maker as ended."""
    for maker_token, (maker, pipe) in list(_families.items()):
        if pipe is None:
            continue
        was_last_writer = pipe.close_writing()
        if was_last_writer and not _has_daemon(maker, pipe):
            del _families[maker_token]
            pipe.close()
            _ended.append(maker_token)


def _has_daemon(maker: Process | None, pipe: Pipe) -> bool:
    """Whether a descendant of `maker` may still be running although it has closed the pipe. False without a maker."""
    try:
        return maker is not None and has_fork_without(maker, pipe.fileno())
    except OSError:  # /proc cannot be listed, so there may be one
        return True


def _after_fork_in_child() -> None:
    _ended.clear()
    for pid in _tokens.keys() - {getpid()}:  # a later descendant may get the pid of an ancestor
        del _tokens[pid]


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)


# --- the label

LABEL_CHARACTERS_MAX: Final = 200
"""The longest label. The group repeats it wherever the session appears."""

PARTS_MAX: Final = 2
"""The most subcommands and options in a label, which has to fit into a table's cell."""

SOURCE_BYTES_MAX: Final = 1 << 20
"""How much of a file is searched, since the process's first call waits for that."""

# These are compiled on use, since most programs have no arguments.
_PLAIN_WORD: Final = r"[a-z][a-z_-]{0,19}"
_SENSITIVE: Final = r"pass|pw|pin|secret|token|key|auth|cred|salt|seed|sign|cookie|code"


def session_label() -> str:
    """Returns the label by which people and programs recognise this process, such as "shop.py work web-1:4107".

    It has the script, its `shown_arguments`, and HOST:PID. The last is never cut off, since tools read the pid.
    """
    script, *arguments = list(getattr(sys, "argv", None) or ()) or [""]  # a mock is true, but has no items
    words = [os.path.basename(script) or "python", *shown_arguments(arguments, _word_finder())]
    place = f" {socket.gethostname()}:{getpid()}"
    program = readable(" ".join(words))[: max(0, LABEL_CHARACTERS_MAX - len(place))]
    return readable(program + place)[-LABEL_CHARACTERS_MAX:]


def shown_arguments(arguments: Sequence[object], is_in_program: Callable[[str], bool]) -> list[str]:
    """Returns the subcommand and the first long options, if they consist of plain words of the program.

    The processes of one script differ in their arguments, but any argument may be a secret. So an argument is shown
    only if it is a plain word that the program itself contains, as it does its subcommands and the names of its
    options. The values of short options, and of options whose names suggest a secret, are never shown.
    """

    def is_public(word: str) -> bool:
        return re.fullmatch(_PLAIN_WORD, word) is not None and is_in_program(word)

    def is_public_option(option: str) -> bool:
        return option.startswith("--") and not re.search(_SENSITIVE, option) and is_public(option.removeprefix("--"))

    shown: list[str] = []
    has_subcommand = False
    for option, value in _parts(arguments):
        if len(shown) == PARTS_MAX:
            break
        if not option:
            if not has_subcommand and is_public(value):
                has_subcommand = True
                shown.append(value)
        elif is_public_option(option) and (not value or is_public(value)):
            shown.append(f"{option} {value}".rstrip())
    return shown


def _parts(arguments: Sequence[object]) -> Iterator[tuple[str, str]]:
    """Yields (option, value), of which one may be empty. Any word after an option is taken for its value."""
    words = [word for word in arguments if isinstance(word, str)]
    while words and words[0] != "--":  # what follows is meant for another program
        word = words.pop(0)
        if not word.startswith("-"):
            yield "", word
            continue
        option, equals, value = word.partition("=")
        may_begin_with_dash = re.search(_SENSITIVE, option) is not None
        if not equals and words and (may_begin_with_dash or not words[0].startswith("-")):
            value = words.pop(0)
        yield option, value


def _word_finder() -> Callable[[str], bool]:
    """Returns a function that says whether the program's source has a word, or a module of that name is loaded.

    Celery and Django have a module for each subcommand.
    """
    source = functools.cache(_program_source)

    def is_in_program(word: str) -> bool:
        identifier = word.replace("-", "_")
        if re.search(rf"\b(?:{word}|{identifier})\b", source()):
            return True
        return any(name.endswith(f".{identifier}") for name in list(sys.modules))

    return is_in_program


def _program_source() -> str:
    """The source of the script. If that only starts a package's command, also that of the modules that it names."""
    path = _file_of("__main__")
    source = _read(path)
    if path.endswith(".py") and os.path.basename(path) != "__main__.py":
        return source
    package = getattr(sys.modules.get("__main__"), "__package__", None) or ""
    names = [package + name if name[0] == "." else name for name in re.findall(r"\bfrom ([\w.]+) import", source)]
    own = [name for name in names if name.partition(".")[0] not in sys.stdlib_module_names]
    return "\n".join([source, *(_read(_file_of(name)) for name in own)])


def _file_of(module: str) -> str:
    path = getattr(sys.modules.get(module), "__file__", None)
    return path if isinstance(path, str) else ""


def _read(path: str) -> str:
    """The file's text; "" if it cannot be read. This avoids `open`, which a test may have mocked."""
    try:
        if not os.path.isfile(path):  # noqa: PTH113 - a script may have come through a pipe
            return ""
        with FileIO(path) as file:
            return file.read(SOURCE_BYTES_MAX).decode("latin-1")
    except OSError:
        return ""
