# SPDX-License-Identifier: Apache-2.0
"""Refuses a shared object if the process seems to be meant for another group or namespace than the one that it has.

Suppose that a program normally gets its servers from a variable of the shell, and that cron starts it without that
variable. It would fall back to the embedded group, and take a lock there that excludes nobody. So `check` looks for
signs of such a mistake, and raises `WrongGroup`. Private objects are not refused, since only the program's own
processes can reach them, in whichever group.

One sign is a record of the servers that the project has used last. Each project has one file, in a folder beside the
user's `client.toml`. Its lines are the project, its latest namespaces and its servers. A test run neither reads nor
writes the records, as it ignores `client.toml`. A program works without them too, so errors of the file system are
ignored.
"""

# ruff: noqa: PTH108, PTH111, PTH112, PTH118, PTH120, UP020, UP029 - pathlib is slow, and a test may patch `open`

import contextlib
import os
import socket
from io import open
from typing import Final

from dthreading._client.discovery import embedded
from dthreading._client.settings import client_file, config, environment_check, projects, runner_detection
from dthreading._client.settings.environment_check import SET_BY_HARNESS
from dthreading._system.advice import assignment, command_line
from dthreading._system.config_files import is_numeric, unquoted
from dthreading._system.files import atomic_write, make_folders
from dthreading._system.platforms import IS_POSIX
from dthreading.errors import WrongGroup
from dthreading.wire.auth.handshake import is_loopback
from dthreading.wire.sockets import AF_UNIX, connect

# --- The record of each project's servers


FOLDER: Final = "used-servers"

NAMESPACES_MAX: Final = 64
"""How many of a project's namespaces are on record. Some programs choose a new one for each run."""

_PRIME: Final = 2**127 - 1
"""The digest of a text is its remainder modulo this number. `hashlib` would add milliseconds to each program's start.
"""


def of_project(project: str, namespace: str = "") -> list[str]:
    """Returns the servers on record for that project.

    The list is empty for a namespace that is not on record, since a program that chooses it shares nothing with the
    others.
    """
    namespaces, servers = _read(project)
    if namespace and _digest(namespace) not in namespaces:
        return []
    return servers if servers and not _is_in_test_run() else []


def record(project: str, servers: tuple[str, ...], namespace: str = "") -> None:
    """Replaces the project's servers and adds the namespace, unless they are on record already."""
    path = _path(project)
    namespaces, former = _read(project)
    added = [_digest(namespace)] if namespace and _digest(namespace) not in namespaces else []
    if path is None or (former == list(servers) and not added):
        return
    latest = " ".join((namespaces + added)[-NAMESPACES_MAX:])
    if not os.path.isdir(os.path.expanduser("~")):  # a service's home may be missing on purpose
        return
    with contextlib.suppress(OSError, ImportError):  # after a chroot, the test for a runner cannot load its parser
        if _is_in_test_run():
            return
        make_folders(os.path.dirname(path))
        with atomic_write(path) as file:
            file.write(os.fsencode("\n".join((ascii(project), latest, *servers, ""))))


def forget(project: str) -> bool:
    """Removes the record of that project, and returns whether there was one.

    Raises:
        OSError: it cannot be removed.

    """
    path = _path(project)
    if path is None or not os.path.lexists(path) or _is_in_test_run():
        return False
    os.unlink(path)
    return True


def _read(project: str) -> tuple[list[str], list[str]]:
    """Returns the digests of the project's namespaces, and its servers."""
    path = _path(project)
    if path is None:
        return [], []
    try:
        with open(path, "rb") as file:
            first_line, namespaces, *servers = os.fsdecode(file.read()).split("\n")
    except OSError, ValueError:
        return [], []
    return (namespaces.split(), list(filter(None, servers))) if first_line == ascii(project) else ([], [])


def _digest(text: str) -> str:
    return f"{int.from_bytes(os.fsencode(text)) % _PRIME:032x}"


def _path(project: str) -> str | None:
    """Returns the file of the project's record, or None if this user has no home."""
    user_file = client_file.user_file(os.environ)
    return None if user_file is None else os.path.join(os.path.dirname(user_file), FOLDER, _digest(project))


def _is_in_test_run() -> bool:
    user_file = client_file.user_file(os.environ)
    assert user_file is not None
    return any(name in os.environ for name in SET_BY_HARNESS) or client_file.is_ignored(user_file)


# --- The check

PROBE_S: Final = 1.0
"""How long a connection to a server on this machine may take. Only one with a full backlog does not answer at once."""

_THIS_MACHINE: Final = frozenset({"localhost", "0.0.0.0", "::"})  # noqa: S104 - nothing listens here

_NAME_SERVERS: Final = f"Name the servers in {config.SERVERS_VARIABLE} or with `{command_line('use', 'SERVERS')}`"
_EMBEDDED: Final = assignment(config.VARIABLES["embedded"], "true")

_checked: config.Settings | None = None
"""The bound settings, once they have passed `check`."""


def bind() -> config.Settings:
    """Checks the settings and binds the process to them, for a named or unnamed object. It records any use of servers.

    Raises:
        WrongGroup: as for `check`. The call then binds nothing, so that `configure` can still correct the settings.

    """
    global _checked  # noqa: PLW0603 - the process has one group of its own
    settings = config.current()
    if settings is not _checked:
        check(settings)
        settings = _checked = config.bind_to_group()
        if settings.servers and not any(map(embedded.is_at, settings.servers)):
            record(projects.program(), settings.servers, settings.namespace)
    return settings


def check(settings: config.Settings) -> None:
    """Raises WrongGroup if there is a sign that the process's own group or namespace is not the intended one."""
    check_namespace(settings)
    if settings.embedded and settings.allows_embedded is not None:
        return
    _check_ignored_files(settings)
    if not settings.embedded:
        return
    if sign := _sign_of_servers(settings):
        raise WrongGroup(f"no servers are set, but {sign}. {_NAME_SERVERS}. For the embedded group, set {_EMBEDDED}")
    if (sign := embedded.sign_of_other_machine()) and not _is_test_run():
        raise WrongGroup(
            f"{sign}. To share one group, run a server and set {config.SERVERS_VARIABLE}. If you want a separate group"
            f" here, set {_EMBEDDED}"
        )


def check_namespace(settings: config.Settings) -> None:
    """Raises WrongGroup if the variable has a namespace in quotes, as a file for `docker --env-file` leaves them.

    The quotes cannot be dropped: running programs and stored objects may have that very namespace.
    """
    namespace, variable = settings.namespace, config.VARIABLES["namespace"]
    if namespace != unquoted(namespace) and config.values()["namespace"].source == variable:
        raise WrongGroup(
            f"{variable} is {namespace!r}, which is another namespace than {unquoted(namespace)!r}: remove the quotes"
            " or spaces. If your data is in the namespace with those characters, unset the variable, and write its"
            " value as `namespace` in client.toml"
        )


def _check_ignored_files(settings: config.Settings) -> None:
    """Refuses a script that may be a program, if it lacks its group or namespace because it is taken for a test."""
    script, paths = client_file.ignored_in_doubt()
    for path in paths:
        ignored = client_file.read(path)
        if ("servers" in ignored and not settings.servers) or ("namespace" in ignored and not settings.namespace):
            raise WrongGroup(
                f"{script!r} looks like a file of tests, so it would ignore the servers and namespace in {path}. If it"
                f" is a program, set {assignment(client_file.FILE_VARIABLE, path)}; if not, set"
                f" {assignment(client_file.FILE_VARIABLE, os.devnull)}"
            )


def _sign_of_servers(settings: config.Settings) -> str:
    """Returns why a process without servers seems to be meant for some, or "" if it does not."""
    if (settings.secret or settings.certificates) and not _is_test_run():
        credential = "a secret" if settings.secret else "a certificate"
        return f"this process was given {credential}, which only servers use"
    if variable := environment_check.misspelt_servers():
        return f"the unknown variable {variable} is set"
    project = projects.program()
    servers = of_project(project, settings.namespace)
    if any(map(_may_run, servers)):
        return (
            f"programs of the project {project} have used {','.join(servers)}, and would share nothing with this one"
            f" (`{command_line('use --undo', options=[('--project', project)])}` forgets that)"
        )
    return ""


def _is_test_run() -> bool:
    """Returns whether this process belongs to a test run, which is not meant to share objects with any other program.

    A script that merely looks like a file of tests does not count, since it may be a program that needs its servers.
    """
    return bool(runner_detection.current()) and not runner_detection.doubtful_runner()


def _may_run(server: str) -> bool:
    """Returns False only for an address of this machine at which nothing listens. No other machine is contacted."""
    if server.startswith("unix:"):
        return IS_POSIX and _listens(AF_UNIX, server.removeprefix("unix:"))
    host, _, port = server.rpartition(":")
    host = host.strip("[]").lower()
    if not port.isdecimal():  # the DNS name of a group
        return True
    if host in _THIS_MACHINE:
        return _listens(socket.AF_INET, ("127.0.0.1", int(port))) or _listens(socket.AF_INET6, ("::1", int(port)))
    if is_numeric(host) and is_loopback(host):
        return _listens(socket.AF_INET6 if ":" in host else socket.AF_INET, (host, int(port)))
    return True


def _listens(family: int, address: tuple[str, int] | str) -> bool:
    try:
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.settimeout(PROBE_S)
            connect(probe, address)
    except OSError as error:
        # Windows takes two seconds to refuse a connection, so a timeout shows nothing there.
        return isinstance(error, TimeoutError | BlockingIOError) and IS_POSIX
    return True
