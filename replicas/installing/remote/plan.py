# SPDX-License-Identifier: Apache-2.0
"""Reads and checks the hosts file: a TOML table for each host, and common settings above them."""

from __future__ import annotations

import shlex
import tomllib
from pathlib import Path
from typing import Any, Final, NamedTuple

from dthreading._system.spellings import NOT_A_PATH, is_secret
from dthreading._system.text import family_of, text_of
from dthreading.wire.auth.keys import default_secret_path
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.option_table import OPTIONS, OptionType
from replicas.daemon.settings.options import PATHS
from replicas.daemon.settings.placement import DEFAULT_PORT, GROUP_SIZES, is_wildcard
from replicas.installing.systemd_service import parsed

__all__ = ["HostEntry", "Plan", "read_plan"]

GROUP_KEYS: Final = {"replicas": OptionType.WHOLE, "secret_file": OptionType.TEXT, "modules": OptionType.LIST}
HOST_KEYS: Final = dict.fromkeys(("ssh", "address", "python", "folder"), OptionType.TEXT)
RESERVED: Final = frozenset({"advertise", "cluster", "join", "replace", "memory", "database", *PATHS})
"""Options of a replica that `up` sets itself, or that contradict those."""
REPLICA_KEYS: Final = {option.key: option.kind for option in OPTIONS if option.in_file and option.key not in RESERVED}


class HostEntry(NamedTuple):
    """One host."""

    name: str
    ssh: tuple[str, ...]
    """The arguments of `ssh`."""
    address: str
    """HOST:PORT, where the others reach its replica."""
    python: str
    """Empty: any that is new enough."""
    folder: str
    environment: dict[str, str]
    """Its replica's environment, which may hold secrets."""
    options: dict[str, Any]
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


def read_plan(file: str) -> Plan:
    """Reads the file, without contacting any host.

    Raises:
        BadOptions: with the one sentence that says what to change.

    """
    try:
        table = tomllib.loads(text_of(Path(file).read_bytes()))
    except OSError as error:
        raise BadOptions(f"{file} cannot be read: {error.strerror}") from None
    except tomllib.TOMLDecodeError as error:
        raise BadOptions(f"{file} is not a TOML file: {error}") from None
    except ValueError as error:
        raise BadOptions(f"{file} {error}") from None
    environment = _variables(table.pop("environment", {}), f"{file}:")
    tables = {name: value for name, value in table.items() if isinstance(value, dict)}
    above = {key: value for key, value in table.items() if key not in tables}
    shared = {key: kind for key, kind in HOST_KEYS.items() if key not in {"ssh", "address"}}
    common = _checked(above, GROUP_KEYS | shared | REPLICA_KEYS, f"{file}:")
    if not tables:
        raise BadOptions(f"{file} names no host: each is a table, as [one]")
    hosts = []
    for name, about in tables.items():
        where = f"{file}: [{name}]"
        variables = environment | _variables(about.pop("environment", {}), where)
        own = _checked(about, HOST_KEYS | REPLICA_KEYS, where) | {"environment": variables}
        try:
            hosts.append(_entry(name, common | own))
        except BadOptions as error:
            raise BadOptions(f"{where} {error}") from None
    _check_conflicts(hosts, file)
    most = min(len(hosts), max(GROUP_SIZES))
    replicas = common.get("replicas", max(size for size in GROUP_SIZES if size <= most))
    if not 1 <= replicas <= most:
        raise BadOptions(f"{file}: replicas = {replicas} cannot be: these hosts can have from 1 to {most}")
    secret_file = _path(common.get("secret_file") or default_secret_path(), Path(file).absolute().parent)
    return Plan(file, tuple(hosts), replicas, secret_file, tuple(common.get("modules", "").replace(",", " ").split()))


def _checked(table: dict[str, Any], known: dict[str, OptionType], where: str) -> dict[str, Any]:
    values: dict[str, Any] = {}
    for written, value in table.items():
        key = written.replace("-", "_")
        if isinstance(value, dict):
            raise BadOptions(f'{where} has a table in it: a name with dots takes quotes, as ["one.example.org"]')
        if isinstance(value, list) and any(isinstance(item, dict) for item in value):
            raise BadOptions(f"{where} has a list [[{written}]]: each host is a table of its own name, as [one]")
        if key == "database":
            raise BadOptions(
                f"{where} has a database, but `up` sets up replicas with disks only: run"
                " `dthreading-server install --database URL` on each host instead"
            )
        if key not in known:
            if key in GROUP_KEYS | HOST_KEYS:
                place = "above the first host" if key in GROUP_KEYS else "in the table of a host, as below [one]"
                raise BadOptions(f"{where} {written} belongs {place}")
            names = ", ".join(sorted(known)).replace("_", "-")
            raise BadOptions(f"{where} has an unknown key {written!r}; known are {names}")
        if key in {"secret_file", "tls_key"} and is_secret(str(value)):
            raise BadOptions(f"{where} {written} {NOT_A_PATH}")
        values[key] = known[key].check(f"{where} {written}", value)
        if isinstance(value, str) and not (value and value.isprintable() and value == value.strip()):
            raise BadOptions(f"{where} {written} = {value!a} is empty, or has blanks around it or invisible characters")
    return values


def _variables(table: object, where: str) -> dict[str, str]:
    if not isinstance(table, dict) or not all(
        name.isascii() and name.isidentifier() and isinstance(value, str) and "\0" not in value
        for name, value in table.items()
    ):
        raise BadOptions(f'{where} environment must be a table of strings, as {{ NAME = "value" }}')
    if "PYTHONPATH" in table:
        raise BadOptions(f"{where} environment cannot set PYTHONPATH: `modules` copies your code to the hosts")
    return table


def _entry(name: str, values: dict[str, Any]) -> HostEntry:
    try:
        ssh = tuple(shlex.split(values["ssh"])) if "ssh" in values else (name,)
    except ValueError as error:
        raise BadOptions(f"ssh is not what a shell would take: {error}") from None
    host = ssh[-1].rpartition("@")[2]
    if ssh[0] == "ssh" or not host or host.startswith("-") or host.isdecimal() or host.count(":") == 1:
        raise BadOptions('ssh is what is typed after that word, and ends with the host, as "-p 2222 me@one"')
    address = _address(values.get("address", host))
    folder = values.get("folder", f"~/.local/share/dthreading/replica-{address.port}")
    if {*folder} & {*":$\\'\""}:
        raise BadOptions(f"folder {folder!r} has a character that Python or systemd would take for something else")
    options = {"listen": str(address), "advertise": str(address)}
    options |= {key: value for key, value in values.items() if key in REPLICA_KEYS}
    chosen = parsed(options)
    ports = (Address.parse(options["listen"]), chosen.metrics, chosen.page, chosen.names and chosen.names.listen)
    python = values.get("python", "")
    return HostEntry(
        name, ssh, str(address), python, folder, values["environment"], options, tuple(filter(None, ports))
    )


def _address(text: str) -> Address:
    has_port = ":" in text and not family_of(text) and not text.endswith("]")
    address = Address.parse(text if has_port else str(Address(text.strip("[]"), DEFAULT_PORT)))
    if address.path or not address.port or is_wildcard(address) or {*address.host} & {*" ,/@"}:
        raise BadOptions(f'{text!r} is no address at which others could find it: write address = "HOST" or HOST:PORT')
    return address


def _path(text: str, here: Path) -> Path:
    try:
        return here / Path(text).expanduser()
    except RuntimeError:
        raise BadOptions(f"{text} begins with the home of a user who is not known here") from None


def _check_conflicts(hosts: list[HostEntry], file: str) -> None:
    seen: dict[object, str] = {}
    for host in hosts:
        for what, value in (("address", host.address.lower()), ("folder", (host.ssh, host.folder))):
            if (first := seen.setdefault(value, host.name)) != host.name:
                raise BadOptions(f"{file}: [{first}] and [{host.name}] have the same {what}")
    local = [host for host in hosts if Address.parse(host.address).is_local]
    if local and any(host.ssh != local[0].ssh or host not in local for host in hosts):
        raise BadOptions(f"{file}: [{local[0].name}] is at {local[0].address}, where the other hosts cannot reach it")
