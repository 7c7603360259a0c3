# SPDX-License-Identifier: Apache-2.0
"""`dthreading config`: shows the client's settings, and where each comes from."""

import argparse
from pathlib import Path
from typing import Final, TypedDict

from dthreading._client.discovery import embedded
from dthreading._client.settings import client_file, config, projects, runner_detection
from dthreading.commands.common import CommandRefused, Subcommands
from dthreading.commands.output import escaped, print_json, print_table, say
from dthreading.commands.queries import configure_client
from dthreading.wire.auth.keys import default_secret_path

ABOUT: Final = "show each setting, where it comes from, and the group and namespace that a file would use"


class _ShownSetting(TypedDict):
    """A setting, as --json prints it."""

    value: object
    source: str


def add_parser(commands: Subcommands, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    parser = commands.add_parser("config", parents=[common], help=ABOUT, description=ABOUT)
    parser.add_argument(
        "file", nargs="?", metavar="FILE", help="a Python file or a folder (default: the current folder)"
    )
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    if arguments.file is not None and not Path(arguments.file).exists():
        raise CommandRefused(f"{arguments.file} does not exist")
    is_test_run = arguments.file is not None and runner_detection.is_test_file(arguments.file)
    if is_test_run:
        runner_detection.act_as_runner()
    settings = configure_client(arguments, needs_group=False)
    shown = _describe_settings(settings)
    named, unnamed = _namespaces(settings, arguments.file)
    group = None if settings.has_no_group else ",".join(settings.servers) or embedded.server_name()
    files = list(client_file.read_all(has_servers=not settings.embedded))
    if arguments.json:
        is_embedded = settings.embedded and not settings.has_no_group
        where = {"group": group, "embedded": is_embedded, "namespace": named, "unnamed_namespace": unnamed}
        print_json({"settings": shown, "files": files, "test_run": is_test_run, **where})
        return 0
    rows = [(key, _format_value(setting["value"]), setting["source"]) for key, setting in shown.items()]
    print_table(("setting", "value", "from"), rows)
    say(f"\nFiles read: {escaped(', '.join(files)) or 'none'}")
    if is_test_run:
        say(f"{escaped(arguments.file)} counts as a file of tests, so it ignores the default client.toml files")
    if group is None:
        group = "none, since no servers are set and `embedded` is false"
    elif settings.embedded:
        group += " (embedded: for this user on this host only)"
    say(f"Group: {escaped(group)}")
    say(f"Namespace of named objects: {named!r}")
    if unnamed is not None:
        say(f"Namespace of unnamed objects: {unnamed!r}")
    return 0


def _describe_settings(settings: config.Settings) -> dict[str, _ShownSetting]:
    """The value and source of each setting, by its key in client.toml."""
    raw_settings = config.values()
    shown = {}
    for name, value in _effective_values(settings).items():
        key = client_file.KEYS[name]
        shown[key] = _ShownSetting(value=value, source=_source_of(key, raw_settings[name]))
    return shown


def _source_of(key: str, setting: client_file.RawSetting) -> str:
    """Returns the option, variable or file that a setting comes from."""
    if setting.given is None:
        return "default"
    if setting.source in client_file.KEYS:  # a keyword of `configure`, to which `configure_client` passes the options
        return f"--{client_file.KEYS[setting.source]}"
    return setting.source.removesuffix(f": {key}")  # for a file, the source is "PATH: KEY"


def _effective_values(settings: config.Settings) -> dict[str, object]:
    """The value of each setting as a program would use it."""
    tls = {"tls_cert": "", "tls_key": "", "tls_ca": ""}
    if certificates := settings.certificates:
        tls = {"tls_cert": certificates.certificate, "tls_key": certificates.key, "tls_ca": certificates.authority}
    try:
        secret = settings.secret or default_secret_path()
    except RuntimeError:  # this user has no home
        secret = ""
    return {
        "servers": ",".join(settings.servers),
        "embedded": settings.allows_embedded is not False,
        "nameservers": ",".join(_format_address(host, port) for host, port in settings.nameservers),
        "namespace": settings.namespace,
        "lease": settings.lease,
        "patience": settings.patience,
        "secret": secret,
        **tls,
        "on_deadlock": settings.on_deadlock,
        "naming": config.naming_mode(),
        "redeliver": config.redelivers(),
        "keep_locks": settings.keep_locks,
    }


def _format_value(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float):
        return f"{value:g}"
    return str(value) or "-"


def _format_address(host: str, port: int) -> str:
    if ":" in host:  # IPv6
        return f"[{host}]:{port}"
    return f"{host}:{port}"


def _namespaces(settings: config.Settings, path: str | None) -> tuple[str, str | None]:
    """Returns the namespaces of the named and of the unnamed objects of a file. A folder has no unnamed objects."""
    is_file = path is not None and not Path(path).is_dir()
    if not settings.by_project:
        unnamed = settings.namespace if is_file else None
        return settings.namespace, unnamed
    if not is_file:
        return projects.of_typed(path), None
    place = projects.Place(path)
    return place.namespace(named=True), place.namespace(named=False)
