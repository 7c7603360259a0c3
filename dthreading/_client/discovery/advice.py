# SPDX-License-Identifier: Apache-2.0
"""Builds the `dthreading` commands that the client's error messages advise, with the options for the right group.

A command names both the group and the namespace, since it may be pasted into a shell on another host, where another
group is configured. With `--namespace` alone, `delete` would act on that other group. It would not even ask for
confirmation, as it does for an object of another namespace when that option is missing.

A command names credentials only if they were given as arguments. A program's credentials are of no use to an operator:
they are for a different role, and their file is on the program's host.

`_system.advice` does the quoting for the shell.
"""

import contextlib
import os

from dthreading._client.discovery import embedded
from dthreading._client.session.calls import Target
from dthreading._client.settings import config
from dthreading._system.advice import Options, command_line, with_options
from dthreading.errors import GroupUnreachable


def advised(subcommand: str, *arguments: object, namespace: str, group: str = "", options: Options = ()) -> str:
    """Returns the command line that runs the subcommand in that namespace. `group` is the key of the group.

    The embedded group is named by its socket, unless the namespace is a path that was derived from a project. Only the
    embedded group has such namespaces, so the command then gets no `--servers`.
    """
    settings = config.of_group(group)
    servers = _servers_option(settings)
    is_project = settings.by_project and os.path.isabs(namespace)  # noqa: PTH117 - pathlib is slow to import
    if settings.embedded and not is_project:
        with contextlib.suppress(GroupUnreachable):  # a test's group inside the process needs no folder
            servers = [("--servers", embedded.server_name())]
    return command_line(subcommand, *arguments, options=[("--namespace", namespace), *servers, *options])


def advised_worker(pool: str, module: str | None) -> str:
    """Returns the command line that starts a worker for this process's pool.

    It omits the embedded group's socket: a worker given that would neither start the replica nor find its project.
    """
    settings = config.current()
    imports = [("--import", module)] if module else []
    namespace = [] if settings.by_project else [("--namespace", settings.namespace)]
    group = [*_servers_option(settings), *given_credentials()]
    return command_line("worker", pool, options=[*imports, *namespace, *group])


def with_group(text: str) -> str:
    """Adds the options for this process's group to the commands in an existing text, such as a replica's answer.

    A command that changes something always gets the servers. One that only reads gets them only if they were given on
    our own command line.
    """
    if "`dthreading " not in text:  # reading the settings may print warnings, and some commands need none
        return text
    try:
        servers = _servers_option(config.current())
        given = [*(servers if config.is_argument("servers") else []), *given_credentials()]
    except ValueError:  # the settings are invalid, which may be what the text says
        return text
    return with_options(text, given, for_changes=servers)


def given_credentials() -> Options:
    """Returns the options that name the credential files which were passed to `configure` or on the command line."""
    settings = config.current()
    if settings.embedded:
        return []
    if settings.certificates is None:
        is_given = settings.secret and config.is_argument("secret")
        return [("--secret-file", str(settings.secret))] if is_given else []
    paths = zip(("cert", "key", "ca"), settings.certificates, strict=True)
    return [(f"--tls-{name}", path) for name, path in paths if path and config.is_argument(f"tls_{name}")]


def _servers_option(settings: config.Settings) -> Options:
    return [("--servers", ",".join(settings.servers))] if settings.servers else []


def advised_deletion(target: Target) -> str:
    """Returns the command or call that deletes an object, for one whose state an earlier run has left.

    A `Group` may have other credentials than the shell, so for its objects the advice is a Python call.
    """
    own = config.current()
    if target.group or (not own.by_project and target.namespace != own.namespace):
        return f"dthreading.delete(group.name({target.name!r}))"
    return advised("delete", target.name, namespace=target.namespace)
