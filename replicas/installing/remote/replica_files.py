# SPDX-License-Identifier: Apache-2.0
"""The files that `dthreading up` writes for a replica.

The folder of a replica holds:

    bin/          scripts that run `dthreading` and `dthreading-server` from the current bundle
    lib/          the bundles, which are copies of our code and its libraries
    data/         the data directory
    server.toml, secret, version, and either a systemd unit or the files `pid` and `log`
"""

import shlex
from collections.abc import Iterator
from typing import NamedTuple

from replicas.daemon.settings.address import Address
from replicas.installing import systemd_service
from replicas.installing.remote import bundle, survey
from replicas.installing.remote.plan import HostEntry

__all__ = ["ReplicaFile", "replica_files", "unit_name"]


class ReplicaFile(NamedTuple):
    """A file of a replica's folder."""

    name: str
    """Its path, relative to the folder."""
    mode: str
    """Its permissions, in octal."""
    text: bytes


def unit_name(entry: HostEntry) -> str:
    """The name of the replica's systemd unit."""
    return f"dthreading-{Address.parse(entry.address).port}.service"


def replica_files(
    entry: HostEntry, facts: survey.Facts, *, secret: bytes, bundle_path: str, bootstrap: dict[str, str]
) -> Iterator[ReplicaFile]:
    """Yields the files that the host should have, in the order in which they are written.

    Args:
        entry: the host's settings.
        facts: the host's state.
        secret: the contents of the group's secret file.
        bundle_path: the folder on the host from which the code is to run.
        bootstrap: the options by which the replica forms or joins the group.

    """
    folder = facts.folder
    options = entry.options | {"data_dir": f"{folder}/data", "secret_file": f"{folder}/secret"} | bootstrap
    search_path = {"PYTHONPATH": bundle_path}
    client_variables = {"DTHREADING_SERVERS": entry.address, "DTHREADING_SECRET_FILE": f"{folder}/secret"} | search_path
    server_variables = entry.environment | search_path
    yield ReplicaFile("secret", "600", secret)
    yield ReplicaFile("server.toml", "600", systemd_service.options_text(options).encode())
    yield ReplicaFile("bin/dthreading", "700", _launcher(facts.python, "dthreading.commands", client_variables))
    yield ReplicaFile("bin/dthreading-server", "700", _launcher(facts.python, "replicas.cli", server_variables))
    if facts.has_systemd:
        unit = systemd_service.user_unit(f"{folder}/bin/dthreading-server", f"{folder}/server.toml")
        yield ReplicaFile(unit_name(entry), "644", unit.encode())
    yield ReplicaFile("version", "644", f"{bundle.version()}\n".encode())


def _launcher(python: str, module: str, variables: dict[str, str]) -> bytes:
    """The text of a shell script that runs `module` with these environment variables.

    `-P` keeps the working directory out of `sys.path`, where its files could hide the bundle's modules.
    """
    exports = [f"export {name}={shlex.quote(value)}" for name, value in variables.items()]
    return "\n".join(["#!/bin/sh", *exports, f'exec {shlex.quote(python)} -P -m {module} "$@"\n']).encode()
