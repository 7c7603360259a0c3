# SPDX-License-Identifier: Apache-2.0
"""`dthreading use`: writes the client's servers, namespace and credentials to `client.toml`.

The file may have been written by hand, so only the lines of these settings are replaced. All other lines and comments
stay as they are. `--undo` removes the settings again.
"""

import argparse
import contextlib
import io
import json
import os
import stat
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from dthreading._client.discovery import intended_group
from dthreading._client.discovery.credentials import read_key
from dthreading._client.settings import client_file, config
from dthreading._client.settings.projects import project_at
from dthreading._system.config_files import expanded, text_of
from dthreading._system.files import atomic_write, make_folders
from dthreading.commands.common import CommandRefused, Subcommands
from dthreading.commands.output import escaped, print_error, say
from dthreading.errors import NotAuthenticated

# --- Editing the file


def set_keys(path: Path, values: dict[str, str | None], *, is_system: bool) -> None:
    """Sets these keys, and removes those whose value is None. With `is_system`, new folders are open to all users."""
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


# --- The subcommand

ABOUT: Final = "save the servers for this user's programs in client.toml"

CREDENTIALS: Final[tuple[str, ...]] = ("secret", "tls_cert", "tls_key", "tls_ca")
OPTIONS: Final = ("servers", "namespace", *CREDENTIALS)
"""The settings that have an option. `client_file.KEYS` maps these names to the keys in the file."""

SAVED: Final = (*OPTIONS, "nameservers")
"""All settings that are written. The nameservers come only from their environment variable."""


def add_parser(commands: Subcommands) -> None:
    """Registers the subcommand."""
    epilog = "An option that is left out is taken from its variable, if that is set. The file's other lines stay."
    parser = commands.add_parser("use", help=ABOUT, description=ABOUT, epilog=epilog)
    action = parser.add_mutually_exclusive_group(required=True)
    action.add_argument("servers", nargs="?", metavar="SERVERS", help="HOST:PORT,..., unix:/PATH or a DNS name")
    action.add_argument(
        "--undo",
        action="store_true",
        help="remove the group from the file, and forget which servers this project has used",
    )
    parser.add_argument("--project", metavar="FOLDER", help="the project for --undo, if not that of the working folder")
    parser.add_argument("--system", action="store_true", help=f"for all users: write {client_file.SYSTEM_FILE}")
    parser.add_argument(
        "--namespace", metavar="TEXT", help="the namespace: programs share an object only if they use the same one"
    )
    parser.add_argument("--secret-file", dest="secret", metavar="FILE", help="the group's secret, or a grant")
    parser.add_argument("--tls-cert", metavar="FILE", help="a certificate (PEM), in place of the secret")
    parser.add_argument("--tls-key", metavar="FILE", help="the certificate's private key, if it is in a separate file")
    parser.add_argument(
        "--tls-ca", metavar="FILE", help="the certificate authority that has signed the replicas' certificates"
    )
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    path = _file_to_write(is_system=arguments.system)
    typed = {name: getattr(arguments, name) for name in OPTIONS}
    if arguments.undo:
        if any(value is not None for value in typed.values()):
            raise CommandRefused("--undo removes all that `use` writes, so it takes only --system and --project")
        _undo(path, Path(arguments.project or ".").absolute(), is_system=arguments.system)
    elif arguments.project is not None:
        raise CommandRefused("--project is only for --undo: the saved servers are those of all projects")
    else:
        _save(path, _with_variables(typed), is_system=arguments.system)
    return 0


def _save(path: Path, options: dict[str, str], *, is_system: bool) -> None:
    """Validates the options, writes them to the file, and prints the new entries and any warnings."""
    # The existing files are left out, so that this command can replace a bad value in them.
    settings = config.parse(
        {name: client_file.RawSetting(key, options.get(name)) for name, key in client_file.KEYS.items()}
    )
    new = _values_to_write(options, settings)
    set_keys(path, new, is_system=is_system)
    say(f"Wrote {path}:")
    for key, value in new.items():
        if value is not None:
            say(f"    {format_entry(key, value)}")
    for warning in (*_reasons_ignored(path, options), *_credential_warnings(path, settings)):
        print_error(f"dthreading: {escaped(warning)}")


def _with_variables(typed: dict[str, str | None]) -> dict[str, str]:
    """The options that were typed, completed from the environment.

    If --secret-file was typed, the environment's credentials are ignored.
    """
    ignored = CREDENTIALS if typed["secret"] else ()
    variables = {name: os.environ.get(config.VARIABLES[name]) for name in SAVED if name not in ignored}
    options = {name: value for name, value in variables.items() if value}
    return options | {name: value for name, value in typed.items() if value is not None}


def _undo(path: Path, folder: Path, *, is_system: bool) -> None:
    keys = [client_file.KEYS[name] for name in SAVED]
    had_group = remove_keys(path, keys, is_system=is_system)
    if had_group:
        say(f"Removed the group from {path}.")
    else:
        say(f"{path} names no group.")
    # The folder itself comes first: installed programs have their environment as the project, which may be in another.
    for project in str(folder), project_at(str(folder)):
        if intended_group.forget(project):
            say(f"Forgot which servers the project {escaped(project)} has used.")
            break
    say("`dthreading config` shows which group programs use now.")


def _file_to_write(*, is_system: bool) -> Path:
    if is_system:
        return Path(client_file.SYSTEM_FILE)
    if os.environ.get(client_file.FILE_VARIABLE):
        return Path(client_file.files()[0]).absolute()
    path = client_file.user_file(os.environ)
    if path is None:
        raise CommandRefused("this user has no home: set HOME, or pass --system")
    return Path(path).absolute()


def _values_to_write(options: dict[str, str], settings: config.Settings) -> dict[str, str | None]:
    """The new values by key. None removes a key: new credentials replace all the old ones."""
    values: dict[str, str | None] = {**options, "servers": ",".join(settings.servers)}
    credentials = {name: str(Path(expanded(options[name])).absolute()) for name in CREDENTIALS if options.get(name)}
    if credentials:
        values |= {name: credentials.get(name) for name in CREDENTIALS}
    return {key: values[name] for name, key in client_file.KEYS.items() if name in values}


def _reasons_ignored(path: Path, options: dict[str, str]) -> list[str]:
    """Returns a warning for each reason why some programs will not use the settings that were written."""
    warnings = []
    servers_in_effect = os.environ.get(config.SERVERS_VARIABLE, options["servers"])
    if servers_in_effect != options["servers"]:
        warnings.append(f"{config.SERVERS_VARIABLE} is set here, and overrides the file: unset it")
    default_user_file = client_file.user_file({"HOME": os.environ.get("HOME", "")})  # as without XDG_CONFIG_HOME
    if str(path) == client_file.SYSTEM_FILE:
        if not path.parent.stat().st_mode & stat.S_IXOTH:
            warnings.append(f"other users cannot enter {path.parent}, so their programs cannot read the file")
    elif str(path) != default_user_file:
        variable = client_file.FILE_VARIABLE if os.environ.get(client_file.FILE_VARIABLE) else "XDG_CONFIG_HOME"
        warnings.append(f"cron and systemd do not pass {variable} on: set it there too, or pass --system")
    return warnings


def _credential_warnings(path: Path, settings: config.Settings) -> list[str]:
    """Returns warnings about unusable credentials. They are not errors, since the files may be copied here later."""
    written = client_file.read(str(path))
    files = {name: written[name].given for name in CREDENTIALS if name in written and written[name].given}
    warnings = [
        f"{file} does not exist or cannot be read, so programs will fail"
        for file in files.values()
        if not os.access(file, os.R_OK) or Path(file).is_dir()
    ]
    if warnings:
        return warnings
    return _secret_warnings(path, settings, files)


def _secret_warnings(path: Path, settings: config.Settings, files: dict[str, str]) -> list[str]:
    """Checks the secret that programs will use, if any. `files` has the paths of the credentials that `path` names."""
    is_system_file = str(path) == client_file.SYSTEM_FILE
    is_tcp = not settings.servers[0].startswith("unix:")
    has_system_file = is_system_file or os.path.lexists(client_file.SYSTEM_FILE)
    # A Unix socket needs no secret, and the system's file may name other credentials.
    uses_default_secret = is_tcp and not files and not has_system_file
    if "secret" not in files and not uses_default_secret:
        return []
    try:
        read_key(files.get("secret"))  # None reads the default secret
    except NotAuthenticated as error:
        return [str(error)]
    # The system's file never counts as using the default secret, so it names one here.
    if is_system_file and not Path(files["secret"]).stat().st_mode & stat.S_IRGRP:
        return [f"only its owner may read {files['secret']}: give it a group of the programs' users, and mode 640"]
    return []
