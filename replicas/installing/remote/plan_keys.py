# SPDX-License-Identifier: Apache-2.0
"""The keys of the hosts file, and the checks that each value has to pass by itself.

`where` names the file or the host's table, and begins each error message. Errors are BadOptions, or the
ValueError of `hosts_files`.
"""

from typing import Any, Final, NamedTuple

from dthreading._system.hosts_files import check_not_table, with_lower_keys
from dthreading._system.spellings import NOT_A_PATH, is_secret
from replicas.daemon.settings.address import BadOptions
from replicas.daemon.settings.option_table import OPTIONS, OptionType
from replicas.daemon.settings.option_values import PATHS

__all__ = ["REPLICA_KEYS", "PlanSection", "host_tables", "parse_host_table", "parse_top_level"]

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

    def with_defaults(self, defaults: PlanSection) -> PlanSection:
        """These settings, and those of `defaults` that they do not override."""
        return PlanSection(defaults.values | self.values, defaults.environment | self.environment)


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


def parse_host_table(table: dict[str, object], where: str) -> PlanSection:
    """Parses one of the `host_tables`."""
    return _parse_section(table, HOST_KEYS | REPLICA_KEYS, where)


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
