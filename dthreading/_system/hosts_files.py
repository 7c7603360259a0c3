# SPDX-License-Identifier: Apache-2.0
"""Parses what the hosts files of `dthreading up` and of `pytest --machines` have in common, and reports their mistakes.

The argument `where` names the file or a host's table, and begins each error message. All errors are ValueError.
"""

# ruff: noqa: TRY004 - the wrong type is in the user's file

from pathlib import Path
from typing import Final

from dthreading._system.config_files import parse_toml

SSH_ADVICE: Final = 'ssh takes the arguments without the command `ssh`, and ends with the host, as "-p 2222 me@one"'


def read_hosts_file(file: str | Path) -> dict[str, object]:
    """Parses the file as TOML."""
    try:
        return parse_toml(Path(file).read_bytes(), str(file))
    except OSError as error:
        raise ValueError(f"{file} cannot be read: {error.strerror}") from None


def with_lower_keys(table: dict[str, object], where: str) -> dict[str, object]:
    """Returns the table with its keys in lower case."""
    lowered = {}
    for spelling, value in table.items():
        key = spelling.lower()
        if key in lowered:
            raise ValueError(f"{where} has the key {key!r} twice, in different spellings")
        lowered[key] = value
    return lowered


def check_not_table(key: str, value: object, where: str) -> None:
    """Refuses a table in the place of a setting, which usually means that a host's header is misspelt."""
    if isinstance(value, dict):
        raise ValueError(f'{where} has a table in it: a name with dots takes quotes, as ["one.example.org"]')
    if isinstance(value, list) and any(isinstance(item, dict) for item in value):
        raise ValueError(f"{where} has a list [[{key}]]: each host is a table of its own name, as [one]")
