# SPDX-License-Identifier: Apache-2.0
"""`dthreading use` and `dthreading config`: write the client's settings to `client.toml`, and show them."""

from __future__ import annotations

import argparse
import json
import os
import stat
import tempfile
import tomllib
from pathlib import Path
from typing import Any, Final

from dthreading._client.discovery import embedded
from dthreading._client.discovery.client_credentials import read_key
from dthreading._client.settings import client_file, config, projects
from dthreading._system.private_files import chown_to_folder_owner, make_folders
from dthreading._system.spellings import expanded
from dthreading._system.text import text_of
from dthreading.commands.failures import CommandRefused
from dthreading.commands.printing import escaped, print_error, print_json, print_table, say
from dthreading.commands.queries import settings_of
from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.keys import default_secret_path

__all__ = ["add_parser"]

USE: Final = "save the servers for this user's programs in client.toml"
CONFIG: Final = "show each setting, where it comes from, and the group and namespace that a file would use"

CREDENTIALS: Final = ("secret", "tls_cert", "tls_key", "tls_ca")
OPTIONS: Final = ("servers", "namespace", *CREDENTIALS)


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Registers both subcommands."""
    epilog = "An option that is left out is taken from its variable, if that is set. The file's other lines stay."
    using = commands.add_parser("use", help=USE, description=USE, epilog=epilog)
    what = using.add_mutually_exclusive_group(required=True)
    what.add_argument("servers", nargs="?", metavar="SERVERS", help="HOST:PORT,..., unix:/PATH or a DNS name")
    what.add_argument("--undo", action="store_true", help="remove the servers, namespace and credentials from the file")
    using.add_argument("--system", action="store_true", help=f"for all users: write {client_file.SYSTEM_FILE}")
    using.add_argument("--namespace", metavar="TEXT", help="the scope in which names are shared")
    using.add_argument("--secret-file", dest="secret", metavar="FILE", help="the group's secret, or a grant")
    using.add_argument("--tls-cert", metavar="FILE", help="a certificate (PEM), in place of the secret")
    using.add_argument("--tls-key", metavar="FILE", help="its key, if that is in a separate file")
    using.add_argument("--tls-ca", metavar="FILE", help="the authority for the replicas' certificates")
    using.set_defaults(run=_use)
    showing = commands.add_parser("config", parents=[common], help=CONFIG, description=CONFIG)
    about = "a Python file or a folder (default: the current folder)"
    showing.add_argument("file", nargs="?", metavar="FILE", help=about)
    showing.set_defaults(run=_show)


# --- dthreading use


def _use(arguments: argparse.Namespace) -> int:
    path = _file_to_write(system=arguments.system)
    typed = {name: getattr(arguments, name) for name in OPTIONS}
    if arguments.undo:
        if any(value is not None for value in typed.values()):
            raise CommandRefused("--undo removes all that `use` writes, so it takes no option but --system")
        return _undo(path, system=arguments.system)
    variables = {name: os.environ.get(config.VARIABLES[name]) for name in (*typed, "nameservers")}
    if typed["secret"]:
        variables |= dict.fromkeys(CREDENTIALS)
    given = {name: value for name, value in variables.items() if value}
    given |= {name: value for name, value in typed.items() if value is not None}
    # Parsed without the files, so that a mistake in them cannot keep this command from replacing it.
    settings = config.parse(
        {name: client_file.RawSetting(key, given.get(name)) for name, key in client_file.KEYS.items()}
    )
    new = _values_to_write(given, settings)
    _change(path, new, system=arguments.system)
    say(f"Wrote {path}:")
    for key, value in new.items():
        if value is not None:
            say(f"    {_line(key, value)}")
    for remark in (*_remarks(path, given), *_unusable_credentials(path, settings)):
        print_error(f"dthreading: {escaped(remark)}")
    return 0


def _undo(path: Path, *, system: bool) -> int:
    is_changed = _change(path, {client_file.KEYS[name]: None for name in (*OPTIONS, "nameservers")}, system=system)
    say(f"Removed the group from {path}." if is_changed else f"{path} names no group.")
    say("`dthreading config` shows which group programs use now.")
    return 0


def _change(path: Path, new: dict[str, str | None], *, system: bool) -> bool:
    """Sets and removes these keys. Returns False, and writes nothing, if there is no key to set and none to remove."""
    try:
        text = _updated(path, new)
        if not any(new.values()) and text == _updated(path, {}):
            return False
        _write(path, text, system=system)
    except OSError as error:
        raise CommandRefused(f"{path} cannot be written: {error.strerror}") from None
    return True


def _file_to_write(*, system: bool) -> Path:
    if system:
        return Path(client_file.SYSTEM_FILE)
    named = os.environ.get(client_file.FILE_VARIABLE)
    path = client_file.files()[0] if named else client_file.user_file(os.environ)
    if path is None:
        raise CommandRefused("this user has no home: set HOME, or give --system")
    return Path(path).absolute()


def _values_to_write(given: dict[str, str], settings: config.Settings) -> dict[str, str | None]:
    """The new values by key. None removes a key: new credentials replace all the old ones."""
    values: dict[str, str | None] = {**given, "servers": ",".join(settings.servers)}
    if any(given.get(name) for name in CREDENTIALS):
        values |= {
            name: str(Path(expanded(given[name])).absolute()) if given.get(name) else None for name in CREDENTIALS
        }
    return {key: values[name] for name, key in client_file.KEYS.items() if name in values}


def _line(key: str, value: str) -> str:
    if not value.isprintable():
        raise CommandRefused(f"{key} {value!r} has characters that cannot be printed")
    return f"{key} = {json.dumps(value, ensure_ascii=False)}"  # without such characters, that is TOML too


def _updated(path: Path, new: dict[str, str | None]) -> str:
    """The file's text with the new values, and with its other lines and comments as they are."""
    if path.exists() and not path.is_file():
        raise CommandRefused(f"{path} is not a regular file")
    try:
        if path.exists():
            client_file.read(str(path))
    except ValueError as error:
        raise CommandRefused(f"{error}; correct the file or remove it") from None
    lines, entry = [], ""
    missing = dict(new)
    for line in text_of(path.read_bytes()).splitlines() if path.exists() else ():
        entry += line
        try:
            keys = [key.lower().replace("_", "-") for key in tomllib.loads(entry)]
        except tomllib.TOMLDecodeError:  # a list or string that continues on the next line
            entry += "\n"
            continue
        if not keys or keys[0] not in new:
            lines.append(entry)
        elif (value := missing.pop(keys[0])) is not None:
            lines.append(_line(keys[0], value))
        entry = ""
    lines += [_line(key, value) for key, value in missing.items() if value is not None]
    return "".join(f"{line}\n" for line in lines)


def _write(path: Path, text: str, *, system: bool) -> None:
    """Replaces the file atomically: a job that starts meanwhile must not find it empty, and use the embedded group."""
    path = path.resolve()  # it may be a link into a repository of dotfiles
    for folder in make_folders(path.parent):
        if system:
            Path(folder).chmod(0o755)
    descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(text.encode())
            file.flush()
            chown_to_folder_owner(descriptor, path.parent)
            os.fsync(descriptor)
        Path(temporary).chmod(0o644)  # it holds no secret
        Path(temporary).replace(path)
    finally:
        Path(temporary).unlink(missing_ok=True)


def _remarks(path: Path, given: dict[str, str]) -> list[str]:
    """The reasons why some programs will not use what was written."""
    remarks = []
    if os.environ.get(config.SERVERS_VARIABLE, given["servers"]) != given["servers"]:
        remarks.append(f"{config.SERVERS_VARIABLE} is set here, and overrides the file: unset it")
    without_variables = client_file.user_file({"HOME": os.environ.get("HOME", "")})
    if str(path) == client_file.SYSTEM_FILE:
        if not path.parent.stat().st_mode & stat.S_IXOTH:
            remarks.append(f"other users cannot enter {path.parent}, so their programs cannot read the file")
    elif str(path) != without_variables:
        variable = client_file.FILE_VARIABLE if os.environ.get(client_file.FILE_VARIABLE) else "XDG_CONFIG_HOME"
        remarks.append(f"cron and systemd do not pass {variable} on: set it there too, or give --system")
    return remarks


def _unusable_credentials(path: Path, settings: config.Settings) -> list[str]:
    """Why programs could not use the credentials. It is no error, since these may be copied to the host later."""
    written = client_file.read(str(path))
    named = {name: written[name].given for name in CREDENTIALS if name in written and written[name].given}
    remarks = [
        f"{file} does not exist or cannot be read, so programs will fail"
        for file in named.values()
        if not os.access(file, os.R_OK) or Path(file).is_dir()
    ]
    is_system, is_tcp = str(path) == client_file.SYSTEM_FILE, not settings.servers[0].startswith("unix:")
    uses_default = is_tcp and not named and not is_system and not os.path.lexists(client_file.SYSTEM_FILE)
    if not remarks and ("secret" in named or uses_default):
        try:
            read_key(named.get("secret"))
        except NotAuthenticated as error:
            return [str(error)]
        if is_system and not Path(named["secret"]).stat().st_mode & stat.S_IRGRP:
            return [f"only its owner may read {named['secret']}: give it a group of the programs' users, and mode 640"]
    return remarks


# --- dthreading config


def _show(arguments: argparse.Namespace) -> int:
    if arguments.file is not None and not Path(arguments.file).exists():
        raise CommandRefused(f"{arguments.file} does not exist")
    settings = settings_of(arguments)
    values = config.values()
    options = {name: f"--{key}" for name, key in client_file.KEYS.items()}
    sources = {
        name: "default" if one.given is None else options.get(one.source, one.source) for name, one in values.items()
    }
    shown = {
        client_file.KEYS[name]: {"value": value, "source": sources[name].removesuffix(f": {client_file.KEYS[name]}")}
        for name, value in _effective(settings).items()
    }
    named, unnamed = _namespaces(settings, arguments.file)
    group = ",".join(settings.servers) or embedded.server_name()
    files = list(client_file.read_all(has_servers=not settings.embedded))
    if arguments.json:
        where = {"group": group, "embedded": settings.embedded, "namespace": named, "unnamed_namespace": unnamed}
        print_json({"settings": shown, "files": files, **where})
        return 0
    rows = [(key, _for_people(one["value"]), one["source"]) for key, one in shown.items()]
    print_table(("setting", "value", "from"), rows)
    say(f"\nFiles read: {escaped(', '.join(files)) or 'none'}")
    say(f"Group: {escaped(group)}{' (embedded: for this user on this host only)' if settings.embedded else ''}")
    say(f"Namespace of named objects: {named!r}")
    if unnamed is not None:
        say(f"Namespace of unnamed objects: {unnamed!r}")
    return 0


def _effective(settings: config.Settings) -> dict[str, Any]:
    """The value of each setting as a program would use it."""
    certificates = settings.certificates
    try:
        secret = settings.secret or default_secret_path()
    except RuntimeError:  # this user has no home
        secret = ""
    return {
        "servers": ",".join(settings.servers),
        "nameservers": ",".join(
            f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in settings.nameservers
        ),
        "namespace": settings.namespace,
        "lease": settings.lease,
        "patience": settings.patience,
        "secret": secret,
        "tls_cert": certificates.certificate if certificates else "",
        "tls_key": certificates.key if certificates else "",
        "tls_ca": certificates.authority if certificates else "",
        "on_deadlock": settings.on_deadlock,
        "naming": config.naming_mode(),
        "redeliver": config.redelivers(),
        "keep_locks": settings.keep_locks,
    }


def _for_people(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return f"{value:g}" if isinstance(value, float) else str(value) or "-"


def _namespaces(settings: config.Settings, path: str | None) -> tuple[str, str | None]:
    """The namespaces of the named and the unnamed objects that the file makes. A folder makes no unnamed ones."""
    is_file = path is not None and not Path(path).is_dir()
    if not settings.by_project:
        return settings.namespace, settings.namespace if is_file else None
    if not is_file:
        return projects.of_typed(path), None
    place = projects.Place(path)
    return place.namespace(named=True), place.namespace(named=False)
