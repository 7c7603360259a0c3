# SPDX-License-Identifier: Apache-2.0
"""Reads and checks the hosts file, which has a TOML table for each host, and common settings above them.

`read_plan` returns its contents as a `Plan`, without contacting any host.

Below, `where` names the file or a host's table, and begins each error message. The helpers raise BadOptions, or the
ValueError of `dthreading/_system/hosts_files.py`, which `read_plan` converts.
"""

import shlex
from pathlib import Path
from typing import Any, Final, NamedTuple

from dthreading._system.advice import command_line
from dthreading._system.config_files import NOT_A_PATH, family_of, is_secret
from dthreading._system.hosts_files import SSH_ADVICE, check_not_table, read_hosts_file, with_lower_keys
from dthreading.wire.auth.keys import default_secret_path
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.option_table import OPTIONS, OptionType
from replicas.daemon.settings.option_values import PATHS
from replicas.daemon.settings.placement import DEFAULT_PORT, GROUP_SIZES, is_wildcard
from replicas.installing.systemd_service import parse_options

# --- the keys, and the checks of each value

GROUP_KEYS: Final = {"replicas": OptionType.WHOLE, "secret_file": OptionType.TEXT, "modules": OptionType.LIST}
"""The keys that stand above the first host, with their types."""
DEFAULT_KEYS: Final = {"python": OptionType.TEXT, "folder": OptionType.TEXT}
"""The keys of a host that may also stand above the first host, as defaults for all."""
HOST_KEYS: Final = {"ssh": OptionType.TEXT, "address": OptionType.TEXT, **DEFAULT_KEYS}
"""The keys of a host's table."""
RESERVED: Final = frozenset({"advertise", "cluster", "join", "replace", "memory", "database", *PATHS})
"""The options of a replica that `up` sets itself, or that would conflict with what it sets."""
REPLICA_KEYS: Final = {
    option.name.replace("-", "_"): option.kind for option in OPTIONS if option.in_file and option.key not in RESERVED
}
"""The other options of a replica. They may be set for one host or for all."""


class PlanSection(NamedTuple):
    """The settings above the first host, or those of one host."""

    values: dict[str, Any]
    """By key, with "_" for "-". Each has the type that GROUP_KEYS, HOST_KEYS or REPLICA_KEYS gives."""
    environment: dict[str, str]


def host_tables(document: dict[str, object]) -> dict[str, dict[str, object]]:
    """The table of each host, by name."""
    return {name: value for name, value in document.items() if isinstance(value, dict) and _is_host(name, value)}


def _is_host(name: str, table: dict[str, object]) -> bool:
    """Whether the table is a host's, and not the environment. `[Environment]` may be either, so its keys decide."""
    if name == "environment":
        return False
    if name.lower() != "environment" or not table:
        return True
    # Variables such as ZONE or PYTHON are common, so only the keys that say where a host is count in any letter case.
    known = {"environment", *HOST_KEYS, *REPLICA_KEYS}
    return any(key.replace("-", "_") in known or key.lower() in {"ssh", "address"} for key in table)


def parse_top_level(document: dict[str, object], where: str) -> PlanSection:
    """Parses all that is outside the hosts' tables."""
    hosts = host_tables(document)
    top_level = {key: value for key, value in document.items() if key not in hosts}
    return _parse_section(top_level, GROUP_KEYS | DEFAULT_KEYS | REPLICA_KEYS, where)


def _parse_section(table: dict[str, object], types: dict[str, OptionType], where: str) -> PlanSection:
    table = with_lower_keys(table, where)
    environment = _parse_environment(table.get("environment", {}), where)
    values = {}
    for spelling, value in table.items():
        if spelling == "environment":
            continue
        key = spelling.replace("-", "_")
        check_not_table(spelling, value, where)
        _check_key(key, spelling, types, where)
        # This check precedes those that quote the value, so that no message shows a secret.
        if key == "secret_file" and is_secret(str(value)):
            raise BadOptions(f"{where} {spelling} {NOT_A_PATH}")
        values[key] = types[key].check(f"{where} {spelling}", value)
        if isinstance(value, str) and not _is_clean_text(value):
            raise BadOptions(
                f"{where} {spelling} = {value!a} is empty, or has blanks around it or invisible characters"
            )
    return PlanSection(values, environment)


def _is_clean_text(text: str) -> bool:
    """Whether the text is printable and not empty, and has no blanks around it."""
    return bool(text) and text.isprintable() and text == text.strip()


def _check_key(key: str, spelling: str, types: dict[str, OptionType], where: str) -> None:
    """Refuses a key that is not in `types`, with advice. `spelling` has the file's "-" or "_"."""
    if key == "database":
        raise BadOptions(
            f"{where} has a database, but `up` sets up replicas with disks only: run"
            " `dthreading-server install --database URL` on each host instead"
        )
    if key not in types:
        if key in GROUP_KEYS:
            raise BadOptions(f"{where} {spelling} belongs above the first host")
        if key in HOST_KEYS:
            raise BadOptions(f"{where} {spelling} belongs in the table of a host, as below [one]")
        names = ", ".join(sorted(types)).replace("_", "-")
        raise BadOptions(f"{where} has an unknown key {spelling!r}; known are {names}")


def _parse_environment(table: object, where: str) -> dict[str, str]:
    if not isinstance(table, dict) or not all(_is_variable(name, value) for name, value in table.items()):
        raise BadOptions(f'{where} environment must be a table of strings, as {{ NAME = "value" }}')
    if "PYTHONPATH" in table:
        raise BadOptions(f"{where} environment cannot set PYTHONPATH: `modules` copies your code to the hosts")
    return table


def _is_variable(name: str, value: object) -> bool:
    """Whether a shell can export an environment variable with this name and value."""
    if not (name.isascii() and name.isidentifier()):
        return False
    return isinstance(value, str) and "\0" not in value


# --- the file as a whole

NOT_IN_FOLDER: Final = frozenset(":$\\'\"")
"""Characters that have a meaning in PYTHONPATH or in a unit file."""

NOT_IN_HOST: Final = frozenset(" ,/@")
"""Characters that no host name has."""


class HostEntry(NamedTuple):
    """The settings of one host, with all defaults filled in."""

    name: str
    ssh: tuple[str, ...]
    """The arguments of `ssh`."""
    address: str
    """HOST:PORT, where the others reach its replica."""
    python: str
    """The interpreter to use there; "" for any that is new enough."""
    folder: str
    environment: dict[str, str]
    """The replica's environment variables, which may hold secrets."""
    options: dict[str, object]
    """The replica's options, by `Option.key`."""
    ports: tuple[Address, ...]
    """All addresses at which the replica listens."""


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
        BadOptions: the file is invalid; the message says what to change.

    """
    try:
        document = read_hosts_file(file)
        common = parse_top_level(document, f"{file}:")
        hosts = [_read_host(name, table, common, file) for name, table in host_tables(document).items()]
    except ValueError as error:
        raise BadOptions(str(error)) from None
    if not hosts:
        raise BadOptions(f"{file} names no host: write a table for each host, such as [one]")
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
    own = _parse_section(table, HOST_KEYS | REPLICA_KEYS, where)
    settings = PlanSection(common.values | own.values, common.environment | own.environment)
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
