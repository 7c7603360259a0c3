# SPDX-License-Identifier: Apache-2.0
"""`client.toml`: the settings that programs have without an environment, as under cron and systemd.

There are two such files, the user's and the system's, and each setting comes from the first that has it.
"""

# ruff: noqa: PTH111, PTH117, PTH118 - pathlib takes longer than all that is imported here

import os
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from dthreading._client.settings import runner_process
from dthreading._system.platforms import IS_POSIX
from dthreading._system.spellings import NOT_A_PATH, expanded, is_secret
from dthreading._system.start_directory import located
from dthreading._system.toml_files import folder_of, read_settings, warn_once

__all__ = ["FILE_VARIABLE", "KEYS", "PATHS", "SYSTEM_FILE", "RawSetting", "files", "read", "read_all", "user_file"]

FILE_VARIABLE: Final = "DTHREADING_CONFIG"
"""Names the one file that is read in place of the two."""

_SYSTEM_FOLDER: Final = "/etc" if IS_POSIX else os.environ.get("PROGRAMDATA") or "C:\\ProgramData"
SYSTEM_FILE: Final = os.path.join(_SYSTEM_FOLDER, "dthreading", "client.toml")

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


class RawSetting(NamedTuple):
    """A setting before it is parsed."""

    source: str
    """The argument, the variable, or the file and key, for messages."""
    given: Any
    """None: it is not set."""


def user_file(environment: Mapping[str, str]) -> str | None:
    """The user's file for a process with that environment; None if the user has no home."""
    base = environment.get("XDG_CONFIG_HOME", "")
    if not os.path.isabs(base):  # counts as not set, by the specification of that variable
        # On Windows only some shells set HOME, and the default secret is in the profile.
        home = (environment.get("HOME") or _account_home()) if IS_POSIX else os.path.expanduser("~")
        base = os.path.join(home, ".config")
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
    """The files that this process reads, in the order of precedence. One in a closed folder may exist, so it counts.

    A test run reads none, or it would take the locks of production. A program to which a test has given a home folder
    of its own reads the file there.

    Raises:
        ValueError: the variable names a file in an unknown home folder, or is a secret.

    """
    if named := os.environ.get(FILE_VARIABLE):
        if is_secret(named):
            raise ValueError(f"{FILE_VARIABLE} {NOT_A_PATH}")
        try:
            return [located(expanded(named))]
        except ValueError as error:
            raise ValueError(f"{FILE_VARIABLE} {named!r} {error}") from None
    found = [path for path in (user_file(os.environ), SYSTEM_FILE) if path is not None and _may_exist(path)]
    runners = runner_process.environment_of_runner() if found else None
    if runners is None:
        return found
    if runners.get("HOME") == os.environ.get("HOME"):
        return []
    return [path for path in found if path not in {SYSTEM_FILE, user_file(runners), user_file({})}]


def _may_exist(path: str) -> bool:
    try:
        os.lstat(path)
    except OSError as error:
        return not isinstance(error, FileNotFoundError | NotADirectoryError)
    return True


def read_all(*, has_servers: bool) -> dict[str, dict[str, RawSetting]]:
    """The settings of each of `files()`, by its path.

    A closed folder may have no file. So it is only warned of if the servers are known without it, from another file
    or from elsewhere (`has_servers`), or if it is in another user's home, as when a worker has kept root's HOME.

    Raises:
        ValueError: as for `read`; or a folder is closed, and the embedded group would be used.

    """
    paths = files()
    found = {path: read(path) for path in paths if os.environ.get(FILE_VARIABLE) or os.path.lexists(path)}
    for path in (path for path in paths if path not in found):
        text = (
            f"cannot read the configuration {path}, if there is one: this user cannot enter its folder. Open the"
            f" folder, or set {FILE_VARIABLE} to another file or to {os.devnull}"
        )
        home = os.environ.get("HOME", "")
        is_anothers = path.startswith(f"{home}/.config/") and not os.path.lexists(f"{home}/.")
        if not (has_servers or is_anothers or any("servers" in values for values in found.values())):
            raise ValueError(text)
        warn_once(text)
    return found


def read(path: str) -> dict[str, RawSetting]:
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
            values[name] = RawSetting(source, text)
    return values


def _as_text(name: str, source: str, value: object) -> str:
    if isinstance(value, str):
        return value
    if name in _LISTS and isinstance(value, list) and all(isinstance(item, str) for item in value):
        return ",".join(value)
    if name in _NOT_ONLY_STRINGS:
        return str(value).lower()  # its parser has the right message
    raise ValueError(f"{source} must be a string{' or a list of strings' if name in _LISTS else ''}")
