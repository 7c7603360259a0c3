# SPDX-License-Identifier: Apache-2.0
"""Sets and removes keys in `client.toml`, and keeps the file's other lines and comments."""

import contextlib
import io
import json
import tomllib
from collections.abc import Iterator
from pathlib import Path

from dthreading._client.settings import client_file
from dthreading._system.private_files import atomic_write, make_folders
from dthreading._system.text import text_of
from dthreading.commands.failures import CommandRefused

__all__ = ["format_entry", "remove_keys", "set_keys"]


def set_keys(path: Path, values: dict[str, str | None], *, is_system: bool) -> None:
    """Sets these keys, and removes those whose value is None. `is_system` says that all users must reach the file."""
    with _refusing_os_errors(path):
        _write(path, _updated_text(path, values), is_system=is_system)


def remove_keys(path: Path, keys: list[str], *, is_system: bool) -> bool:
    """Removes these keys, and returns whether the file had any of them. Otherwise it is not written."""
    with _refusing_os_errors(path):
        text = _updated_text(path, dict.fromkeys(keys))
        if text == _updated_text(path, {}):  # the old text, with its line ends normalized in the same way
            return False
        _write(path, text, is_system=is_system)
    return True


@contextlib.contextmanager
def _refusing_os_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise CommandRefused(f"{path} cannot be written: {error.strerror}") from None


def format_entry(key: str, value: str) -> str:
    """The line of TOML that sets the key."""
    if not value.isprintable():
        raise CommandRefused(f"{key} {value!r} has characters that cannot be printed")
    return f"{key} = {json.dumps(value, ensure_ascii=False)}"  # JSON quotes printable text as TOML does


def _updated_text(path: Path, new: dict[str, str | None]) -> str:
    """The file's text with the new values, and with its other lines and comments as they are."""
    lines = []
    missing = dict(new)
    for key, entry in _entries(_read(path)):
        if key not in new:
            lines.append(entry)
            continue
        value = missing.pop(key)
        if value is not None:
            lines.append(format_entry(key, value))
    lines += [format_entry(key, value) for key, value in missing.items() if value is not None]
    return "".join(f"{line}\n" for line in lines)


def _read(path: Path) -> str:
    """The text of a valid file; "" if there is no file."""
    if not path.exists():
        return ""
    if not path.is_file():
        raise CommandRefused(f"{path} is not a regular file")
    try:
        client_file.read(str(path))
    except ValueError as error:
        raise CommandRefused(f"{error}; correct the file or remove it") from None
    return text_of(path.read_bytes())


def _entries(text: str) -> Iterator[tuple[str, str]]:
    """Yields the normalized key and the text of each TOML entry. A comment or blank line has the key "".

    `tomllib` reports no positions, so an entry is found by adding lines until they parse.
    """
    entry = ""
    for line in io.StringIO(text):  # `splitlines` would also split at characters such as U+2028, unlike TOML
        entry += line.rstrip("\r\n")
        try:
            table = tomllib.loads(entry)
        except tomllib.TOMLDecodeError:  # a list or string that continues on the next line
            entry += "\n"
            continue
        key = next(iter(table), "")
        yield key.lower().replace("_", "-"), entry
        entry = ""


def _write(path: Path, text: str, *, is_system: bool) -> None:
    """Replaces the file atomically: a job that starts meanwhile must not find it empty, and use the embedded group."""
    path = path.resolve()  # it may be a link into a repository of dotfiles
    for folder in make_folders(path.parent):
        if is_system:
            Path(folder).chmod(0o755)
    with atomic_write(path, is_public=True) as file:  # it holds no secret
        file.write(text.encode())
