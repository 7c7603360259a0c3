# SPDX-License-Identifier: Apache-2.0
"""`dthreading-server install` and `uninstall`: turns the arguments and this host's state into steps, and runs them.

All checks come before the first step. Below, `root` is the prefix of all paths that `--root` gives, or "" for the
running system.
"""

import argparse
import os
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from dthreading._system.advice import command_line
from dthreading._system.children import keep_exit_codes
from dthreading._system.text import rows_of
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.settings import option_table, options
from replicas.daemon.settings.address import BadOptions
from replicas.installing import systemd_service
from replicas.installing.service_options import check_options, is_hidden, make_request
from replicas.installing.service_secret import secret_to_write
from replicas.installing.steps import InstallStep, StepFailed, perform, run_locally
from replicas.installing.systemd_service import CONFIG, DATA, SECRET, UNIT, SystemdService

__all__ = ["run"]

PRIVILEGED_PORTS: Final = range(1, 1024)

INSTALL_HELP: Final = f"""\
Make a replica a service that starts with this machine. Its options are those of dthreading-server,
and are added to {CONFIG}. The group's secret is copied from --secret-file (which may be /dev/stdin); the
first member of a group makes one. With --restore FILE the group begins with that backup."""

UNINSTALL_HELP: Final = (
    "Stop the service and remove it. Its data, secret, options and user stay, unless --purge is given."
)


class _InstallPlan(NamedTuple):
    """What `install` or `uninstall` will do."""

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
    is_install = verb == "install"
    arguments = _parse_install(words) if is_install else _parse_uninstall(words)
    root = _resolve_root(arguments.root)
    if os.geteuid() != 0 and not arguments.dry_run:
        raise BadOptions(f"{verb} takes root; --dry-run says what it would do")
    try:
        if is_install:
            plan = _plan_install(arguments.server_words, root)
        else:
            plan = _plan_uninstall(root, purge=arguments.purge)
    except OSError as error:
        raise BadOptions(f"{error.filename}: {error.strerror}") from None
    for number, step in enumerate(plan.steps, 1):
        print(f"{number}. {step}", flush=True)
    if not arguments.dry_run:
        _carry_out(plan, root)


def _carry_out(plan: _InstallPlan, root: str) -> None:
    if not root:  # below `--root` nothing is started, so this host need not be able to run the service
        _check_host(plan.programs)
    try:
        perform(plan.steps, run_locally)
    except StepFailed as error:
        raise FatalError(
            ExitCode.FAILED, f"{error}\nThe steps before it are done; the command can be repeated"
        ) from None
    print(plan.final_message)


def _common_parser(verb: str, description: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=f"dthreading-server {verb}", description=description, allow_abbrev=False)
    parser.add_argument("--dry-run", action="store_true", help="only say what would be done")
    parser.add_argument("--root", metavar="DIR", help="work in this folder as if it were /, and start or stop nothing")
    return parser


def _parse_install(words: Sequence[str]) -> argparse.Namespace:
    parser = _common_parser("install", INSTALL_HELP)
    arguments, server_words = parser.parse_known_args(words)
    arguments.server_words = server_words
    return arguments


def _parse_uninstall(words: Sequence[str]) -> argparse.Namespace:
    parser = _common_parser("uninstall", UNINSTALL_HELP)
    parser.add_argument("--purge", action="store_true", help=f"delete {DATA}, the secret, options and user, too")
    return parser.parse_args(words)


def _resolve_root(folder: str | None) -> str:
    if folder is None:
        return ""
    if not folder or not Path(folder).is_dir():
        raise BadOptions(f"--root {folder!r} is no folder")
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
    steps = list(
        systemd_service.uninstall(
            root,
            purge=purge,
            has_user=_has_account(f"{root}/etc/passwd"),
            has_group=_has_account(f"{root}/etc/group"),
            has_unit=Path(root + UNIT).exists(),
        )
    )
    if not steps:
        return _InstallPlan(steps, "There is no service.")
    stays = "A data directory elsewhere stays" if purge else "Its data, secret and options stay, for `install`"
    return _InstallPlan(steps, f"The service is gone. {stays}. Its group counts it until `dthreading members remove`.")


def _has_account(path: str) -> bool:
    """Whether the file of users or groups at `path` lists the service's account."""
    return any(entry.startswith(f"{systemd_service.NAME}:") for entry, *_ in rows_of(path))


def _program() -> str:
    """The absolute path of `dthreading-server`, for the unit to start."""
    started = Path(sys.argv[0]).absolute()
    if started.name == "dthreading-server":
        return str(started)
    return str(Path(sysconfig.get_path("scripts"), "dthreading-server"))
