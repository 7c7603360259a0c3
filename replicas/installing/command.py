# SPDX-License-Identifier: Apache-2.0
"""`dthreading-server install` and `uninstall`: turns the arguments and this host's state into steps, and runs them.

All checks come before the first step.
"""

from __future__ import annotations

import argparse
import importlib.util
import os
import secrets
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from dthreading._system.text import rows_of
from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.certificates import NEEDED
from dthreading.wire.auth.keys import FILE_BYTES_MAX, SECRET_BYTES, read_keys
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.settings import option_table, options
from replicas.daemon.settings.address import BadOptions
from replicas.daemon.settings.placement import for_rejoining
from replicas.installing import systemd_service
from replicas.installing.steps import InstallStep, StepFailed, perform, run_locally
from replicas.installing.systemd_service import CONFIG, DATA, SECRET, UNIT, SystemdService
from replicas.storage.identity_file import IDENTITY_NAME

__all__ = ["run"]

HIDDEN_FOLDERS: Final = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108 - named, not used
"""The unit's sandbox hides these from the service."""

INSTALL: Final = f"""Make a replica a service that starts with this machine. Its options are those of dthreading-server,
and are added to {CONFIG}. The group's secret is copied from --secret-file (which may be /dev/stdin); the
first member of a group makes one. With --restore FILE the group begins with that backup."""

UNINSTALL: Final = "Stop the service and remove it. Its data, secret, options and user stay, unless --purge is given."


def run(verb: str, words: Sequence[str]) -> None:
    """Prints the steps, and performs them.

    Raises:
        BadOptions: nothing was changed.
        FatalError: a step has failed.

    """
    about = INSTALL if verb == "install" else UNINSTALL
    parser = argparse.ArgumentParser(prog=f"dthreading-server {verb}", description=about, allow_abbrev=False)
    parser.add_argument("--dry-run", action="store_true", help="only say what would be done")
    parser.add_argument("--root", metavar="DIR", help="work in this folder as if it were /, and start or stop nothing")
    if verb == "uninstall":
        parser.add_argument("--purge", action="store_true", help=f"delete {DATA}, the secret, options and user, too")
    arguments, others = parser.parse_known_args(words) if verb == "install" else (parser.parse_args(words), [])
    if arguments.root is not None and not (arguments.root and Path(arguments.root).is_dir()):
        raise BadOptions(f"--root {arguments.root!r} is no folder")
    root = str(Path(arguments.root).resolve()) if arguments.root else ""
    if os.geteuid() != 0 and not arguments.dry_run:
        raise BadOptions(f"{verb} takes root; --dry-run says what it would do")
    try:
        steps, closing = _install(others, root) if verb == "install" else _uninstall(root, purge=arguments.purge)
    except OSError as error:
        raise BadOptions(f"{error.filename}: {error.strerror}") from None
    for number, step in enumerate(steps, 1):
        print(f"{number}. {step}", flush=True)
    if arguments.dry_run:
        return
    if not root:
        _check_host(verb)
    try:
        perform(steps, run_locally)
    except StepFailed as error:
        raise FatalError(ExitCode.FAILED, f"{error}\nThe steps before it are done; it can be given again") from None
    print(closing)


def _check_host(verb: str) -> None:
    if not Path("/run/systemd/system").is_dir():
        raise BadOptions("systemd does not run here, so nothing was done; `--root /` prepares an image for it")
    for path in (_program(), sys.executable) if verb == "install" else ():
        if _is_hidden(path) or _is_hidden(os.path.realpath(path)):
            raise BadOptions(
                f"the service could not see {os.path.realpath(path)}, so nothing was done: install dthreading with the"
                " system's Python, as by `/usr/bin/python3 -m venv /opt/dthreading`"
            )


def _install(words: Sequence[str], root: str) -> tuple[list[InstallStep], str]:
    """The steps, and the message to print after them."""
    typed = {key: value for key, value in vars(option_table.parser().parse_args(words)).items() if value is not None}
    source, backup = typed.pop("secret_file", None), typed.pop("restore", "")
    present = option_table.read_file(root + CONFIG) if Path(root + CONFIG).exists() else {}
    values = _merged(option_table.read_file(typed.pop("config")) if "config" in typed else present, typed)
    if source is None and values.get("secret_file", SECRET) != SECRET:
        source = values["secret_file"]
    if source is not None or "tls_cert" not in values:
        values["secret_file"] = SECRET
    if not values.get("memory") and "database" not in values:
        values.setdefault("data_dir", DATA)
    if options.PASSWORD.search(values.get("database", "")):
        raise BadOptions(f"--database has a password, and all may read {CONFIG}: put it in {DATA}/.pgpass")
    if backup and "database" in values:
        raise BadOptions("a database is restored once: run `dthreading-server --restore FILE --database URL` first")
    parsed = systemd_service.parsed(values)
    _check(parsed, values, root)
    secret = _secret_to_write(source, parsed, Path(root + SECRET)) if "secret_file" in values else None
    places = (parsed.listen, parsed.metrics, parsed.page, parsed.names and parsed.names.listen)
    wanted = SystemdService(
        _program(),
        options=None if values == present else values,
        secret=secret,
        data=values.get("data_dir", DATA),
        has_low_port=any(0 < place.port < 1024 for place in places if place),
        backup=backup and str(Path(backup).absolute()),
    )
    closing = f"The replica at {parsed.address} {'will start with that system' if root else 'runs'}."
    if secret is not None and source is None and len(parsed.cluster) > 1:
        closing += f" Give the other members a copy of {SECRET}, by --secret-file."
    servers = ",".join(map(str, parsed.join or parsed.cluster))
    secret_option = f" --secret-file {SECRET}" if "secret_file" in values else ""
    closing += f" On each host that runs programs:\n    dthreading use {servers}"
    closing += " --secret-file COPY_OF_THE_SECRET" if secret_option else " --tls-cert CERTIFICATE --tls-ca AUTHORITY"
    closing += f"\nTo see its group:\n    dthreading status --servers {servers}{secret_option}"
    return list(systemd_service.install(wanted, root)), closing


def _merged(written: dict[str, Any], typed: dict[str, Any]) -> dict[str, Any]:
    """The options for the service's file: the typed ones over the existing ones."""
    for option in option_table.OPTIONS:
        if option.key in typed and not option.in_file:
            raise BadOptions(f"--{option.name} is no option of a service")
    if "cluster" in typed:
        written = {key: value for key, value in written.items() if key not in {"join", "replace"}}
    elif "join" in typed and "cluster" in written:
        written = for_rejoining(written)
    values = {**written, **typed}
    return values | {key: str(Path(values[key]).absolute()) for key in options.PATHS if values.get(key)}


def _check(parsed: options.Options, values: dict[str, Any], root: str) -> None:
    """Refuses options that would keep the service from starting, or do harm."""
    for key in options.PATHS:
        if key in values and (_is_hidden(values[key]) or not values[key].isprintable() or {*"\\'*?["} & {*values[key]}):
            raise BadOptions(f"--{key.replace('_', '-')} {values[key]!r} is a place that the service cannot have")
    if parsed.listen.path and not parsed.listen.path.startswith(f"{parsed.data_dir}/"):
        raise BadOptions(f"the service cannot make the socket {parsed.listen.path}: let it listen at HOST:PORT")
    if not parsed.address.is_local and importlib.util.find_spec("cryptography") is None:
        raise BadOptions(NEEDED)
    if parsed.metrics and importlib.util.find_spec("prometheus_client") is None:
        raise BadOptions("--metrics needs one more package: pip install prometheus_client")
    data = Path(root + values.get("data_dir", DATA))
    if data != Path(root + DATA) and data.exists():
        names = {path.name for path in data.iterdir()} - {"lost+found"}
        if names and IDENTITY_NAME not in names:
            raise BadOptions(f"{data} holds other files, which the service's user would be given: name an empty folder")


def _secret_to_write(source: str | None, parsed: options.Options, path: Path) -> bytes | None:
    """The text for the secret file at `path`; None if the right one is there already."""
    if source is None:
        if path.exists():
            return None
        # Only the first member generates the secret; all members need the same one.
        if parsed.replica != 1:
            whose = parsed.join[0] if parsed.join else f"the first member, {parsed.cluster[0]}"
            raise BadOptions(f"this replica needs the group's secret: give --secret-file a copy of {SECRET} of {whose}")
        return f"{secrets.token_hex(SECRET_BYTES)}\n".encode()
    with Path(source).open("rb") as file:
        text = file.read(FILE_BYTES_MAX + 1)
    try:
        keys = read_keys(text, source)
        there = read_keys(path.read_bytes(), str(path)) if path.exists() else None
    except NotAuthenticated as error:
        raise BadOptions(str(error)) from None
    if any(key.grant for key in keys.all):
        raise BadOptions(f"{source} holds a grant, which is for clients: a replica needs the group's secret itself")
    if there not in {None, keys}:
        raise BadOptions(f"{path} holds another secret than {source}: remove it first, if no group needs it any more")
    return None if there else text


def _uninstall(root: str, *, purge: bool) -> tuple[list[InstallStep], str]:
    user, group = (
        any(row[0].startswith("dthreading:") for row in rows_of(f"{root}/etc/{name}")) for name in ("passwd", "group")
    )
    unit = Path(root + UNIT).exists()
    steps = list(systemd_service.uninstall(root, purge=purge, has_unit=unit, has_user=user, has_group=group))
    if not steps:
        return steps, "There is no service."
    stays = "A data directory elsewhere stays" if purge else "Its data, secret and options stay, for `install`"
    return steps, f"The service is gone. {stays}. Its group counts it until `dthreading members remove`."


def _program() -> str:
    started = Path(sys.argv[0]).absolute()
    if started.name == "dthreading-server":
        return str(started)
    return str(Path(sysconfig.get_path("scripts"), "dthreading-server"))


def _is_hidden(path: str) -> bool:
    return any(Path(path).is_relative_to(folder) for folder in HIDDEN_FOLDERS)
