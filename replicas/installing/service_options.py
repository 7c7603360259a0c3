# SPDX-License-Identifier: Apache-2.0
"""Works out the options of the installed service, and refuses those with which it could not run.

Dictionaries of options hold parsed values by `Option.key`; `option_table` has the type of each.
"""

import argparse
import importlib.util
from pathlib import Path
from typing import Any, Final, NamedTuple

from dthreading.wire.auth import certificates
from replicas.daemon.settings import option_table, options
from replicas.daemon.settings.address import BadOptions
from replicas.daemon.settings.placement import for_rejoining
from replicas.installing.systemd_service import CONFIG, DATA, SECRET
from replicas.storage.identity_file import IDENTITY_NAME

__all__ = ["InstallRequest", "check_options", "is_hidden", "make_request"]

HIDDEN_FOLDERS: Final = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108 - named, not used
"""The unit's sandbox hides these from the service."""

UNSAFE_CHARACTERS: Final = frozenset("\\'*?[")
"""systemd would take these in a path for escapes or patterns."""


class InstallRequest(NamedTuple):
    """What the operator asks `install` for."""

    values: dict[str, Any]
    """The options for the service's file."""
    secret_source: str | None
    """The file to copy the secret from, if any."""
    backup: str
    """The absolute path of a backup to restore, or "" for none."""


def make_request(namespace: argparse.Namespace, installed_values: dict[str, Any]) -> InstallRequest:
    """Combines the server's command line with a file of options, and fills in the defaults.

    The file is the one that `--config` names, or else the installed one.
    """
    arguments = {key: value for key, value in vars(namespace).items() if value is not None}
    secret_source = arguments.pop("secret_file", None)
    backup = arguments.pop("restore", "")
    if backup:
        backup = str(Path(backup).absolute())
    base = installed_values
    if "config" in arguments:
        base = option_table.read_file(arguments.pop("config"))
    values = _merge_options(base, arguments)

    # The service reads its secret only from SECRET. Any other secret file is the source of a copy.
    if secret_source is None and values.get("secret_file", SECRET) != SECRET:
        secret_source = values["secret_file"]
    needs_secret = "tls_cert" not in values
    if secret_source is not None or needs_secret:
        values["secret_file"] = SECRET
    if "database" in values:
        _check_database(values["database"], backup)
    elif not values.get("memory"):
        values.setdefault("data_dir", DATA)
    return InstallRequest(values, secret_source, backup)


def _merge_options(from_file: dict[str, Any], arguments: dict[str, Any]) -> dict[str, Any]:
    """The options for the service's file, with absolute paths. The command line overrides the existing file.

    `cluster` and `join` exclude each other, so giving one removes the other from the file.
    """
    for option in option_table.OPTIONS:
        if option.key in arguments and not option.in_file:
            raise BadOptions(f"--{option.name} is no option of a service")
    if "cluster" in arguments:
        from_file = {key: value for key, value in from_file.items() if key not in {"join", "replace"}}
    elif "join" in arguments and "cluster" in from_file:
        from_file = for_rejoining(from_file)
    values = {**from_file, **arguments}
    return values | {key: str(Path(values[key]).absolute()) for key in options.PATHS if values.get(key)}


def _check_database(url: str, backup: str) -> None:
    if options.PASSWORD.search(url):
        raise BadOptions(f"--database has a password, and all may read {CONFIG}: put it in {DATA}/.pgpass")
    if backup:
        raise BadOptions("a database is restored once: run `dthreading-server --restore FILE --database URL` first")


def check_options(parsed: options.Options, values: dict[str, Any], root: str) -> None:
    """Refuses options that would keep the service from starting, or do harm.

    `parsed` is `values` as a replica parses them. `root` is the prefix of all paths, or "" for the running system.
    """
    for key in options.PATHS:
        if key in values and not _service_can_use(values[key]):
            raise BadOptions(f"{options.flag(key)} {values[key]!r} is a place that the service cannot have")
    # The sandbox lets the service write to its data directory, so a Unix socket has to be there.
    if parsed.listen.path and not parsed.listen.path.startswith(f"{parsed.data_dir}/"):
        raise BadOptions(f"the service cannot make the socket {parsed.listen.path}: let it listen at HOST:PORT")
    if not parsed.address.is_local and importlib.util.find_spec("cryptography") is None:
        raise BadOptions(certificates.NEEDED)
    if parsed.metrics and importlib.util.find_spec("prometheus_client") is None:
        raise BadOptions("--metrics needs one more package: pip install prometheus_client")
    data = Path(root + values.get("data_dir", DATA))
    if data != Path(root + DATA) and _has_foreign_files(data):
        raise BadOptions(f"{data} holds other files, which the service's user would be given: name an empty folder")


def _has_foreign_files(folder: Path) -> bool:
    """Whether the folder exists, and is neither empty nor a replica's data directory."""
    if not folder.exists():
        return False
    names = {path.name for path in folder.iterdir()} - {"lost+found"}
    return bool(names) and IDENTITY_NAME not in names


def _service_can_use(path: str) -> bool:
    return path.isprintable() and UNSAFE_CHARACTERS.isdisjoint(path) and not is_hidden(path)


def is_hidden(path: str) -> bool:
    """Whether the unit's sandbox hides the path from the service."""
    return any(Path(path).is_relative_to(folder) for folder in HIDDEN_FOLDERS)
