# SPDX-License-Identifier: Apache-2.0
"""`client.toml`: the settings that programs have without an environment, as under cron and systemd.

There are two such files, the user's and the system's, and each setting comes from the first that has it.
"""

# ruff: noqa: PTH111, PTH117, PTH118 - pathlib takes longer than all that is imported here

import os
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from dthreading._client.settings import runner_process
from dthreading._system.spellings import expanded
from dthreading._system.toml_files import folder_of, read_settings

__all__ = ["FILE_VARIABLE", "KEYS", "PATHS", "SYSTEM_FILE", "Value", "files", "read", "user_file"]

FILE_VARIABLE: Final = "DTHREADING_CONFIG"
"""Names the one file that is read in place of the two."""

SYSTEM_FILE: Final = "/etc/dthreading/client.toml"

KEYS: Final = {
    "servers": "servers",
    "nameservers": "nameservers",
    "namespace": "namespace",
    "lease": "lease",
    "patience": "patience",
    "secret": "secret-file",
    "tls_cert": "tls-cert",
    "tls_key": "tls-key",
    "tls_ca": "tls-ca",
    "on_deadlock": "on-deadlock",
    "naming": "naming",
    "redeliver": "redeliver",
    "keep_locks": "keep-locks",
}
"""The key of each setting: the name of its variable, without the prefix."""

PATHS: Final = frozenset({"secret", "tls_cert", "tls_key", "tls_ca"})
_LISTS: Final = frozenset({"servers", "nameservers"})
_NOT_ONLY_STRINGS: Final = frozenset({"lease", "patience", "redeliver", "keep_locks"})


class Value(NamedTuple):
    """A setting before it is parsed."""

    source: str
    """The argument, the variable, or the file and key, for messages."""
    given: Any
    """None: it is not set."""


def user_file(environment: Mapping[str, str]) -> str | None:
    """The user's file for a process with that environment; None if the user has no home."""
    base = environment.get("XDG_CONFIG_HOME", "")
    if not os.path.isabs(base):  # counts as not set, by the specification of that variable
        base = os.path.join(environment.get("HOME") or _account_home(), ".config")
    return os.path.join(base, "dthreading", "client.toml") if os.path.isabs(base) else None


def _account_home() -> str:
    """The home folder that the system has on record; "" if there is none."""
    try:
        import pwd  # noqa: PLC0415 - not every system has it

        return pwd.getpwuid(os.getuid()).pw_dir
    except ImportError:
        return os.path.expanduser("~")
    except KeyError:
        return ""


def files() -> list[str]:
    """The files that this process reads, in the order of precedence.

    A test run reads none, or it would take the locks of production. A program to which a test has given a home folder
    of its own reads the file there.

    Raises:
        ValueError: the variable names a file in an unknown home folder.

    """
    if named := os.environ.get(FILE_VARIABLE):
        try:
            return [expanded(named)]
        except ValueError as error:
            raise ValueError(f"{FILE_VARIABLE} {named!r} {error}") from None
    found = [path for path in (user_file(os.environ), SYSTEM_FILE) if path is not None and os.path.lexists(path)]
    runners = runner_process.environment_of_runner() if found else None
    if runners is None:
        return found
    if runners.get("HOME") == os.environ.get("HOME"):
        return []
    return [path for path in found if path not in {SYSTEM_FILE, user_file(runners), user_file({})}]


def read(path: str) -> dict[str, Value]:
    """The file's settings by name, each as its variable would have it.

    Raises:
        ValueError: the file cannot be read, or has an unknown key or a value of the wrong type.

    """
    table = read_settings(path, KEYS.values())
    values = {}
    for name, key in KEYS.items():
        if key in table:
            source = f"{path}: {key}"
            text = _as_text(name, source, table[key])
            if name in PATHS and text:
                try:
                    text = os.path.join(folder_of(path), expanded(text))
                except ValueError as error:
                    raise ValueError(f"{source} {text!r} {error}") from None
            values[name] = Value(source, text)
    return values


def _as_text(name: str, source: str, value: object) -> str:
    if isinstance(value, str):
        return value
    if name in _LISTS and isinstance(value, list) and all(isinstance(item, str) for item in value):
        return ",".join(value)
    if name in _NOT_ONLY_STRINGS:
        return str(value).lower()  # its parser has the right message
    raise ValueError(f"{source} must be a string{' or a list of strings' if name in _LISTS else ''}")
