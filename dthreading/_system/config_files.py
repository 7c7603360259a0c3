# SPDX-License-Identifier: Apache-2.0
"""Finds and reads the TOML files of settings, and parses values as people write them, for clients and servers alike.

Quotes around a value are dropped, since `docker run --env-file` and some other launchers pass them on. A user's
settings and data are in the folders of the XDG Base Directory Specification, on all systems.
"""

# ruff: noqa: UP020 - `io.open` is not affected when a user's test patches the builtin `open`

import os
import re
import socket
import stat
import sys
from collections.abc import Callable, Collection, Mapping
from encodings import utf_8_sig
from io import open as unpatched_open
from typing import Any, Final

from dthreading._system.files import why_inaccessible
from dthreading._system.modules.lazy_import import loading
from dthreading._system.platforms import IS_POSIX

# --- Text, paths and hosts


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
    """Returns an absolute, normalized path.

    Unlike `os.path.abspath` it keeps "..", since `link/..` need not be the folder that contains a symbolic link.
    """
    if os.altsep:  # Windows itself removes ".." before it follows links
        return os.path.abspath(path)
    parts = [part for part in path.split(os.sep) if part not in {"", os.curdir}]
    base = os.sep if os.path.isabs(path) else os.getcwd()
    return os.path.join(base, *parts)


def suggested_unix_address(address: str) -> str:
    """Returns `unix:/path` for an address that is a path without that prefix, and "" for any other."""
    if not address.startswith(("/", "./", "../", "~")):
        return ""
    return f"unix:{os.path.abspath(os.path.expanduser(address))}"


def family_of(host: str) -> int | None:
    """Returns the address family of a numeric host; None for a name."""
    unscoped, _, _ = host.partition("%")  # an IPv6 address may end with its interface, as in `fe80::1%eth0`
    for family, address in ((socket.AF_INET, host), (socket.AF_INET6, unscoped)):
        try:
            socket.inet_pton(family, address)
        except OSError, ValueError:
            continue
        return family
    return None


def is_numeric(host: str) -> bool:
    """Returns whether the host is a numeric address, not a name."""
    return family_of(host) is not None


# --- Reading a file of settings

FILE_BYTES_MAX: Final = 1024 * 1024
"""More than any file of settings needs. A log or a device that is named by mistake is refused at once."""

_warned: Final[set[str]] = set()


def read_settings(path: str, keys: Collection[str]) -> dict[str, Any]:
    """Returns the file's values by their keys, in lower case and with hyphens, however the file spells them.

    Raises:
        ValueError: it cannot be read, or has a key that is not in `keys`. The message names the file.

    """
    values = {}
    for spelling, value in _load(path).items():
        key = _key_of(spelling)
        if key not in keys:
            if isinstance(value, dict):
                mistake = f"a table [{spelling}], and takes none"
            else:
                mistake = f"an unknown key {spelling!r}"
            raise ValueError(f"{path} has {mistake}; known are {', '.join(sorted(keys))}")
        if key in values:
            raise ValueError(f"{path} has the key {key!r} twice, in different spellings")
        values[key] = value
    return values


def _key_of(spelling: str) -> str:
    return spelling.lower().replace("_", "-")


def _load(path: str) -> dict[str, object]:
    """Parses the file, and warns if other users may change it."""
    try:
        with unpatched_open(path, "rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
            hint = _permission_hint(path, os.fstat(file.fileno()))
    except OSError as error:
        raise ValueError(f"cannot read the configuration {path}: {why_inaccessible(error)}") from None
    if hint:
        warn_once(f"other users may change the settings in {path}: {hint}")
    if len(data) > FILE_BYTES_MAX:
        raise ValueError(f"{path} is too large for a file of settings")
    return parse_toml(data, path)


def parse_toml(data: bytes, path: str) -> dict[str, object]:
    """Parses the contents of a TOML file. Raises ValueError, whose message names `path`, if they are invalid."""
    with loading():
        import tomllib  # noqa: PLC0415 - takes milliseconds, and most programs have no such file

    try:
        return tomllib.loads(text_of(data))
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"{path} is not a TOML file: {error}") from None
    except ValueError as error:  # from `text_of`
        raise ValueError(f"{path} {error}") from None


def _permission_hint(path: str, file: os.stat_result) -> str:
    """Returns the cause or its remedy if users other than this one and root may change or replace the file; else ""."""
    if not IS_POSIX or not stat.S_ISREG(file.st_mode):
        return ""
    if os.statvfs(path).f_flag & os.ST_RDONLY:  # modes do not matter on a read-only file system
        return ""
    if _others_may_write(file):
        return "run chmod go-w on it"
    folder = os.stat(folder_of(path))
    is_sticky = folder.st_mode & stat.S_ISVTX  # as in /tmp, where users cannot replace each other's files
    if _others_may_write(folder) and not is_sticky:
        return "run chmod go-w on its folder"
    if os.geteuid() != 0 and file.st_uid not in {0, os.geteuid()}:
        return f"it belongs to the user {file.st_uid}"
    return ""


def _others_may_write(status: os.stat_result) -> bool:
    if status.st_mode & stat.S_IWOTH:
        return True
    # Many systems give each user a group of their own, with the same number, and a umask that lets it write.
    return bool(status.st_mode & stat.S_IWGRP) and status.st_gid != status.st_uid


def warn_once(text: str) -> None:
    """Logs a warning unless it was logged before, since a process reads its settings many times."""
    if text in _warned:
        return
    _warned.add(text)  # first, since a log handler may use a lock, and so read the settings
    try:
        with loading():
            import logging  # noqa: PLC0415 - needed only for a warning
    except ImportError:  # a program that has given up root may be unable to read the standard library
        print(text, file=sys.stderr)  # noqa: T201
    else:
        logging.getLogger("dthreading").warning("%s", text)


def folder_of(path: str) -> str:
    """The base of the file's relative paths: its folder, or the working folder for a stream such as /dev/stdin."""
    folder = os.path.dirname(absolute(path))
    if folder in {"/dev", "/dev/fd", "/proc/self/fd"}:
        return os.getcwd()
    return folder


# --- Parsing the values of settings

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
    """Returns the text without the white space and the pair of quotes around it."""
    text = text.strip()
    quote = text[:1]
    if quote in {'"', "'"} and text.endswith(quote) and text.count(quote) == 2:
        return text[1:-1].strip()
    return text


def flag_of(text: str) -> bool:
    """Returns the value of 1, true, yes or on, and of 0, false, no or off, in any letter case.

    Raises:
        ValueError: the text is none of these words.

    """
    word = unquoted(text).lower()
    if word not in _TRUE | _FALSE:
        raise ValueError(text)
    return word in _TRUE


def seconds_of(text: str) -> float:
    """Returns the seconds in `10`, `10s`, `500ms`, `2 min` or `1h`.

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
    """Returns the path, with the home folder in place of a leading `~` or `~user`.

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
    """Returns whether a secret, a grant or a private key was pasted in place of a path.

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


# --- The user's folders

_DEFAULTS: Final = {"XDG_CONFIG_HOME": (".config",), "XDG_STATE_HOME": (".local", "state")}
"""The default of each variable, below the home."""


def home_folder() -> str:
    """Returns the user's home directory.

    Raises:
        RuntimeError: there is none, as for a container's uid that is not in /etc/passwd.

    """
    home = os.path.expanduser("~")
    if home.startswith("~"):
        raise RuntimeError("this user has no home folder")
    return home


def user_folder(variable: str, environment: Mapping[str, str], home: Callable[[], str] = home_folder) -> str:
    """Returns our folder in the one that the variable names, or else in its default. Only then is `home` called."""
    base = environment.get(variable, "")
    if not os.path.isabs(base):  # the specification treats a relative path as unset
        base = os.path.join(home(), *_DEFAULTS[variable])
    return os.path.join(base, "dthreading")
