# SPDX-License-Identifier: Apache-2.0
"""The commands `dthreading-server install` and `uninstall`.

`run` turns the arguments and this host's state into a list of steps (`systemd_service.py`), prints them, and performs
them. All checks come before the first step, so a command that is refused has changed nothing.

Below, `root` is the prefix of all paths that `--root` gives, or "" for the running system. Dictionaries of options hold
parsed values by `Option.key`, and `option_table.py` has the type of each.
"""

import argparse
import importlib.util
import os
import secrets
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from dthreading._system.advice import command_line
from dthreading._system.config_files import rows_of
from dthreading._system.process_trees import keep_exit_codes
from dthreading.errors import NotAuthenticated
from dthreading.wire.auth import certificates
from dthreading.wire.auth.keys import FILE_BYTES_MAX, SECRET_BYTES, read_keys
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.settings import option_table, options
from replicas.daemon.settings.address import BadOptions
from replicas.daemon.settings.option_values import PATHS, flag
from replicas.daemon.settings.placement import for_rejoining
from replicas.installing import systemd_service
from replicas.installing.systemd_service import (
    CONFIG,
    DATA,
    SECRET,
    UNIT,
    InstallStep,
    StepFailed,
    SystemdService,
    perform,
    run_locally,
)
from replicas.storage.directory import IDENTITY_NAME

# --- the service's options

HIDDEN_FOLDERS: Final = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108 - named, not used
"""The folders that the unit's sandbox hides from the service."""

UNSAFE_CHARACTERS: Final = frozenset("\\'*?[")
"""The characters that systemd would take for escapes or patterns in a path."""


class InstallRequest(NamedTuple):
    """The operator's arguments for `install`, combined with the options that are installed already."""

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
            raise BadOptions(f"--{option.name} cannot be used for a service")
    if "cluster" in arguments:
        from_file = {key: value for key, value in from_file.items() if key not in {"join", "replace"}}
    elif "join" in arguments and "cluster" in from_file:
        from_file = for_rejoining(from_file)
    values = {**from_file, **arguments}
    return values | {key: str(Path(values[key]).absolute()) for key in PATHS if values.get(key)}


def _check_database(url: str, backup: str) -> None:
    if options.PASSWORD.search(url):
        raise BadOptions(f"--database has a password, and all users may read {CONFIG}: put it in {DATA}/.pgpass")
    if backup:
        raise BadOptions("a database is restored once: run `dthreading-server --restore FILE --database URL` first")


def check_options(parsed: options.Options, values: dict[str, Any], root: str) -> None:
    """Refuses options that would keep the service from starting, or do harm.

    `parsed` is `values` as a replica parses them. `root` is the prefix of all paths, or "" for the running system.
    """
    for key in PATHS:
        if key in values and not _service_can_use(values[key]):
            raise BadOptions(f"{flag(key)} {values[key]!r} is a path that the service cannot use")
    # The sandbox lets the service write to its data directory, so a Unix socket has to be there.
    if parsed.listen.path and not parsed.listen.path.startswith(f"{parsed.data_dir}/"):
        raise BadOptions(f"the service cannot make the socket {parsed.listen.path}: let it listen at HOST:PORT")
    if not parsed.address.is_local and importlib.util.find_spec("cryptography") is None:
        raise BadOptions(certificates.CRYPTOGRAPHY_NEEDED)
    if parsed.metrics and importlib.util.find_spec("prometheus_client") is None:
        raise BadOptions("--metrics needs one more package: pip install prometheus_client")
    data = Path(root + values.get("data_dir", DATA))
    if data != Path(root + DATA) and _has_foreign_files(data):
        raise BadOptions(
            f"{data} holds other files, which would become the property of the service's user: name an empty folder"
        )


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


# --- the group's secret


def secret_to_write(secret_source: str | None, parsed: options.Options, path: Path) -> bytes | None:
    """Returns the text for the secret file at `path`, or None if the right one is there. It writes nothing.

    `secret_source` is the file to copy the secret from, if the operator has named one.

    Raises:
        BadOptions: the source is needed but not named, is invalid, or differs from the installed secret.
        OSError: the source or the installed secret cannot be read.

    """
    if secret_source is not None:
        return _copy_of_secret(secret_source, path)
    if path.exists():
        return None
    # Only the first member generates the secret; all members need the same one.
    if parsed.replica != 1:
        whose = parsed.join[0] if parsed.join else f"the first member, {parsed.cluster[0]}"
        raise BadOptions(f"this replica needs the group's secret: set --secret-file to a copy of {SECRET} of {whose}")
    return f"{secrets.token_hex(SECRET_BYTES)}\n".encode()


def _copy_of_secret(secret_source: str, path: Path) -> bytes | None:
    """Returns the checked text of `secret_source`; None if the file at `path` has the same secret."""
    with Path(secret_source).open("rb") as file:
        text = file.read(FILE_BYTES_MAX + 1)  # one more, so that `read_keys` notices a file that is too long
    try:
        keys = read_keys(text, secret_source)
        installed = read_keys(path.read_bytes(), str(path)) if path.exists() else None
    except NotAuthenticated as error:
        raise BadOptions(str(error)) from None
    if any(key.grant for key in keys.all):
        raise BadOptions(
            f"{secret_source} holds a grant, which is for clients: a replica needs the group's secret itself"
        )
    if installed is None:
        return text
    if installed != keys:
        raise BadOptions(
            f"{path} holds another secret than {secret_source}: remove it first, if no group needs it any more"
        )
    return None


# --- the two commands

PRIVILEGED_PORTS: Final = range(1, 1024)

INSTALL_HELP: Final = f"""\
Make a replica a service that starts with this machine. Its options are those of dthreading-server,
and are added to {CONFIG}. The group's secret is copied from --secret-file (which may be /dev/stdin); the
first member of a group makes one. With --restore FILE the group begins with that backup."""

UNINSTALL_HELP: Final = (
    "Stop the service and remove it. Its data, secret, options and user stay, unless --purge is given."
)


class _InstallPlan(NamedTuple):
    """The steps that `install` or `uninstall` will perform."""

    steps: list[InstallStep]
    final_message: str
    """The message to print after the last step."""
    programs: tuple[str, ...] = ()
    """The paths that the service will execute."""


def run(verb: str, words: Sequence[str]) -> None:
    """Prints the steps of `verb`, which is "install" or "uninstall", and performs them.

    Raises:
        BadOptions: nothing was changed.
        FatalError: a step has failed.

    """
    keep_exit_codes()
    arguments, server_words = _parse_arguments(verb, words)
    root = _resolve_root(arguments.root)
    if os.geteuid() != 0 and not arguments.dry_run:
        raise BadOptions(f"{verb} must be run as root; --dry-run says what it would do")
    try:
        plan = _plan_install(server_words, root) if verb == "install" else _plan_uninstall(root, purge=arguments.purge)
    except OSError as error:
        raise BadOptions(f"{error.filename}: {error.strerror}") from None
    for number, step in enumerate(plan.steps, 1):
        print(f"{number}. {step}", flush=True)
    if not arguments.dry_run:
        _carry_out(plan, root)


def _carry_out(plan: _InstallPlan, root: str) -> None:
    """Checks that this host can run the service, performs the steps, and prints the final message."""
    if not root:  # below `--root` nothing is started, so this host need not be able to run the service
        _check_host(plan.programs)
    try:
        perform(plan.steps, run_locally)
    except StepFailed as error:
        raise FatalError(
            ExitCode.FAILED, f"{error}\nThe steps before it are done; the command can be repeated"
        ) from None
    print(plan.final_message)


def _parse_arguments(verb: str, words: Sequence[str]) -> tuple[argparse.Namespace, list[str]]:
    """Returns the command's own options, and the remaining words. Only `install` has those, for the server."""
    description = INSTALL_HELP if verb == "install" else UNINSTALL_HELP
    parser = argparse.ArgumentParser(prog=f"dthreading-server {verb}", description=description, allow_abbrev=False)
    parser.add_argument("--dry-run", action="store_true", help="only say what would be done")
    parser.add_argument("--root", metavar="DIR", help="work in this folder as if it were /, and start or stop nothing")
    if verb == "install":
        return parser.parse_known_args(words)
    parser.add_argument("--purge", action="store_true", help=f"delete {DATA}, the secret, options and user, too")
    return parser.parse_args(words), []


def _resolve_root(folder: str | None) -> str:
    """Returns the absolute path of the folder in `--root`, or "" without that option."""
    if folder is None:
        return ""
    if not folder or not Path(folder).is_dir():
        raise BadOptions(f"--root {folder!r} is not a folder")
    return str(Path(folder).resolve())


def _check_host(programs: Sequence[str]) -> None:
    """Refuses a host without systemd, and programs that the service's sandbox would hide."""
    if not Path("/run/systemd/system").is_dir():
        raise BadOptions("systemd does not run here, so nothing was done; `--root /` prepares an image for it")
    for path in programs:
        if is_hidden(path) or is_hidden(os.path.realpath(path)):
            raise BadOptions(
                f"the service could not see {os.path.realpath(path)}, so nothing was done: install dthreading and its"
                " Python outside home folders and /tmp, as by `python3.15 -m venv /opt/dthreading`"
            )


def _plan_install(server_words: Sequence[str], root: str) -> _InstallPlan:
    """Combines the given options of the server with those that are installed, checks them, and plans the steps."""
    namespace = option_table.parser().parse_args(server_words)
    installed_values = {}
    if Path(root + CONFIG).exists():
        installed_values = option_table.read_file(root + CONFIG)
    request = make_request(namespace, installed_values)
    values = request.values
    parsed = systemd_service.parse_options(values)
    check_options(parsed, values, root)

    uses_secret = "secret_file" in values
    secret = None
    if uses_secret:
        secret = secret_to_write(request.secret_source, parsed, Path(root + SECRET))
    new_values = None if values == installed_values else values  # None leaves the installed file as it is
    service = SystemdService(
        _program(),
        options=new_values,
        secret=secret,
        data=values.get("data_dir", DATA),
        has_low_port=any(address.port in PRIVILEGED_PORTS for address in (parsed.listen, *parsed.service_addresses)),
        backup=request.backup,
    )
    is_new_secret = secret is not None and request.secret_source is None
    final_message = _usage_message(parsed, root, uses_secret=uses_secret, is_new_secret=is_new_secret)
    steps = list(systemd_service.install(service, root))
    return _InstallPlan(steps, final_message, programs=(service.program, sys.executable))


def _usage_message(parsed: options.Options, root: str, *, uses_secret: bool, is_new_secret: bool) -> str:
    """The message after an installation, which tells the operator how to use the group."""
    state = "will start with that system" if root else "runs"
    summary = f"The replica at {parsed.address} {state}."
    if is_new_secret and len(parsed.cluster) > 1:
        summary += f" Give the other members a copy of {SECRET}, by --secret-file."
    servers = ",".join(map(str, parsed.join or parsed.cluster))
    if uses_secret:
        use = command_line("use", servers, options=[("--secret-file", "COPY_OF_THE_SECRET")])
        status = command_line("status", options=[("--servers", servers), ("--secret-file", SECRET)])
    else:
        use = command_line("use", servers, options=[("--tls-cert", "CERTIFICATE"), ("--tls-ca", "AUTHORITY")])
        status = command_line("status", options=[("--servers", servers)])
    return f"{summary} On each host that runs programs:\n    {use}\nTo see its group:\n    {status}"


def _plan_uninstall(root: str, *, purge: bool) -> _InstallPlan:
    has_user = _has_account(f"{root}/etc/passwd")
    has_group = _has_account(f"{root}/etc/group")
    has_unit = Path(root + UNIT).exists()
    steps = [*systemd_service.uninstall(root, purge=purge, has_user=has_user, has_group=has_group, has_unit=has_unit)]
    if not steps:
        return _InstallPlan(steps, "There is no service.")
    stays = "A data directory elsewhere stays" if purge else "Its data, secret and options stay, for `install`"
    advice = "Its group counts it as a member until you run `dthreading members remove`"
    return _InstallPlan(steps, f"The service is gone. {stays}. {advice}.")


def _has_account(path: str) -> bool:
    """Whether the file of users or groups at `path` lists the service's account."""
    return any(entry.startswith(f"{systemd_service.NAME}:") for entry, *_ in rows_of(path))


def _program() -> str:
    """The absolute path of `dthreading-server`, for the unit to start."""
    started = Path(sys.argv[0]).absolute()
    if started.name == "dthreading-server":
        return str(started)
    return str(Path(sysconfig.get_path("scripts"), "dthreading-server"))
