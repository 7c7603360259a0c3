# SPDX-License-Identifier: Apache-2.0
"""Reads and checks the hosts file: a TOML table for each host, and common settings above them."""

import shlex
from pathlib import Path
from typing import Final, NamedTuple

from dthreading._system.advice import command_line
from dthreading._system.hosts_files import SSH_ADVICE, read_hosts_file
from dthreading._system.text import family_of
from dthreading.wire.auth.keys import default_secret_path
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.placement import DEFAULT_PORT, GROUP_SIZES, is_wildcard
from replicas.installing.remote.plan_keys import (
    REPLICA_KEYS,
    PlanSection,
    host_tables,
    parse_host_table,
    parse_top_level,
)
from replicas.installing.systemd_service import parse_options

__all__ = ["HostEntry", "Plan", "read_plan"]

NOT_IN_FOLDER: Final = frozenset(":$\\'\"")
"""Characters that have a meaning in PYTHONPATH or in a unit file."""

NOT_IN_HOST: Final = frozenset(" ,/@")
"""Characters that no host name has."""


class HostEntry(NamedTuple):
    """One host."""

    name: str
    ssh: tuple[str, ...]
    """The arguments of `ssh`."""
    address: str
    """HOST:PORT, where the others reach its replica."""
    python: str
    """The interpreter to use there; "" for any that is new enough."""
    folder: str
    environment: dict[str, str]
    """Its replica's environment, which may hold secrets."""
    options: dict[str, object]
    """Its replica's options."""
    ports: tuple[Address, ...]
    """All addresses that its replica listens at."""


class Plan(NamedTuple):
    """The contents of the hosts file."""

    file: str
    hosts: tuple[HostEntry, ...]
    replicas: int
    """How many of the hosts run a replica; the others are spare."""
    secret_file: Path
    modules: tuple[str, ...]
    """The user's modules that replicated classes import."""

    def command(self, *arguments: str) -> str:
        """The line that runs `dthreading up` on this file."""
        return command_line("up", self.file, *arguments)


def read_plan(file: str) -> Plan:
    """Reads the file, without contacting any host.

    Raises:
        BadOptions: with the one sentence that says what to change.

    """
    try:
        document = read_hosts_file(file)
        common = parse_top_level(document, f"{file}:")
        hosts = [_read_host(name, table, common, file) for name, table in host_tables(document).items()]
    except ValueError as error:
        raise BadOptions(str(error)) from None
    if not hosts:
        raise BadOptions(f"{file} names no host: each is a table, as [one]")
    _check_conflicts(hosts, file)
    _check_loopback(hosts, file)
    replicas = _replica_count(common.values.get("replicas"), len(hosts), file)
    secret_setting = common.values.get("secret_file") or default_secret_path()
    secret_file = _resolve_path(secret_setting, base=Path(file).absolute().parent)
    modules = common.values.get("modules", "").replace(",", " ").split()
    return Plan(file, tuple(hosts), replicas, secret_file, tuple(modules))


def _read_host(name: str, table: dict[str, object], common: PlanSection, file: str) -> HostEntry:
    """Parses a host's table, which overrides the `common` settings."""
    where = f"{file}: [{name}]"
    settings = parse_host_table(table, where).with_defaults(common)
    try:
        return _host_entry(name, settings)
    except BadOptions as error:
        raise BadOptions(f"{where} {error}") from None


def _replica_count(asked: int | None, host_count: int, file: str) -> int:
    """Returns the number that the file asks for, or by default the largest group that so many hosts allow."""
    most = min(host_count, max(GROUP_SIZES))
    if asked is None:
        return max(size for size in GROUP_SIZES if size <= most)
    if not 1 <= asked <= most:
        raise BadOptions(f"{file}: replicas = {asked} is out of range: these hosts can have from 1 to {most}")
    return asked


def _host_entry(name: str, settings: PlanSection) -> HostEntry:
    """Makes a host's entry from its parsed settings, and fills in the defaults."""
    values = settings.values
    ssh = _split_ssh(values["ssh"]) if "ssh" in values else [name]
    host = _ssh_host(ssh)
    address = _parse_address(values.get("address", host))
    folder = values.get("folder", f"~/.local/share/dthreading/replica-{address.port}")
    if not NOT_IN_FOLDER.isdisjoint(folder):
        raise BadOptions(f"folder {folder!r} has a character that is special in PYTHONPATH or in a systemd unit")
    options: dict[str, object] = {"listen": str(address), "advertise": str(address)}
    options |= {key: value for key, value in values.items() if key in REPLICA_KEYS}
    services = parse_options(options).service_addresses
    return HostEntry(
        name=name,
        ssh=tuple(ssh),
        address=str(address),
        python=values.get("python", ""),
        folder=folder,
        environment=settings.environment,
        options=options,
        ports=(Address.parse(str(options["listen"])), *services),
    )


def _split_ssh(text: str) -> list[str]:
    try:
        return shlex.split(text)
    except ValueError as error:
        raise BadOptions(f"ssh cannot be split into arguments: {error}") from None


def _ssh_host(words: list[str]) -> str:
    """The host that these arguments of `ssh` name."""
    _user, _, host = words[-1].rpartition("@")
    is_option = host.startswith("-") or host.isdecimal()  # or its value, as in "-p 2222"
    has_port = host.count(":") == 1  # an IPv6 address has more colons
    if words[0] == "ssh" or not host or is_option or has_port:
        raise BadOptions(SSH_ADVICE)
    return host


def _parse_address(text: str) -> Address:
    """Parses HOST or HOST:PORT, which must be an address that others can connect to."""
    # The colons of a bare or bracketed IPv6 address do not introduce a port.
    has_port = ":" in text and not family_of(text) and not text.endswith("]")
    with_port = text
    if not has_port:
        with_port = str(Address(text.strip("[]"), DEFAULT_PORT))
    address = Address.parse(with_port)
    is_dialable = not address.path and address.port != 0 and not is_wildcard(address)
    if not is_dialable or not NOT_IN_HOST.isdisjoint(address.host):
        raise BadOptions(f'{text!r} is not an address that other hosts can reach: write address = "HOST" or HOST:PORT')
    return address


def _resolve_path(text: str, base: Path) -> Path:
    try:
        return base / Path(text).expanduser()
    except RuntimeError:
        raise BadOptions(f"{text} begins with the home of a user who is not known here") from None


def _check_conflicts(hosts: list[HostEntry], file: str) -> None:
    """Refuses hosts that share an address or a folder."""
    for index, host in enumerate(hosts):
        earlier = hosts[:index]
        for other in earlier:
            if other.address.lower() == host.address.lower():
                raise BadOptions(f"{file}: [{other.name}] and [{host.name}] have the same address")
        for other in earlier:
            if other.ssh == host.ssh and other.folder == host.folder:
                raise BadOptions(f"{file}: [{other.name}] and [{host.name}] have the same folder")


def _check_loopback(hosts: list[HostEntry], file: str) -> None:
    """Refuses a loopback address, unless all replicas have one and are on the same machine."""
    local = [host for host in hosts if Address.parse(host.address).is_local]
    if not local:
        return
    first = local[0]
    is_one_machine = all(host.ssh == first.ssh for host in hosts)
    if len(local) < len(hosts) or not is_one_machine:
        raise BadOptions(f"{file}: [{first.name}] is at {first.address}, where the other hosts cannot reach it")
