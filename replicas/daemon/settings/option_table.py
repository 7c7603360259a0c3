# SPDX-License-Identifier: Apache-2.0
"""The one table of the server's options. The command line, the TOML file and `--help` are made of it.

What the chosen values mean together is options.py's business.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final, NoReturn

from dthreading._system.completion import add_completion
from dthreading._system.spellings import NOT_A_PATH, address_of, addresses_of, flag_of, is_secret, seconds_of, unquoted
from dthreading._system.toml_files import folder_of, read_settings
from replicas import __version__
from replicas.daemon.process.exits import EXIT_CODES_HELP
from replicas.daemon.settings.address import BadOptions
from replicas.daemon.settings.paths import resolve_path
from replicas.daemon.settings.placement import DEFAULT_LISTEN
from replicas.replica.clients.quota_limits import CALLS_PER_SECOND_MAX, QUEUED_MB_MAX

__all__ = ["CONNECTIONS_MAX", "LEASE_S", "OPTIONS", "Option", "OptionType", "parser", "read_file"]

CONNECTIONS_MAX: Final = 16_000
"""Connections a replica holds at one time: a descriptor and about 4 KB each. Ten thousand idle ones must be no harm."""

LEASE_S: Final = 10.0
"""How long automatic objects outlive the last session of their namespace: by default as long as a lease."""


class OptionType(Enum):
    """What an option takes, as an error message names it."""

    TEXT = "a string"
    WHOLE = "a whole number"
    NUMBER = "a number of seconds"
    FLAG = "true or false"
    LIST = "a string or a list of strings"
    MILLISECONDS = "a whole number of milliseconds"

    def check(self, where: str, value: object) -> object:
        """The value, parsed if it is a string. Raises BadOptions where it is of another kind."""
        with contextlib.suppress(ValueError, OverflowError):
            match self, value:
                case OptionType.TEXT | OptionType.LIST, str():
                    return value
                case OptionType.LIST, list() if all(type(item) is str for item in value):
                    return ",".join(value)
                case OptionType.FLAG, str() | int():
                    return flag_of(str(value))
                case OptionType.NUMBER, str() | int() | float():
                    return seconds_of(str(value))
                case OptionType.MILLISECONDS, str() if unquoted(value)[-1:].isalpha():
                    return round(1000 * seconds_of(value))
                case OptionType.WHOLE | OptionType.MILLISECONDS, str() | int():
                    return int(unquoted(str(value)))
        raise BadOptions(f"{where} must be {self.value}")


@dataclass(frozen=True, slots=True)
class Option:
    """One row."""

    name: str
    kind: OptionType
    takes: str
    """The metavar in the help; "" for a flag. FILE and DIR are paths."""
    help: str
    in_file: bool = True
    """Whether the file knows it, by the same name."""

    @property
    def key(self) -> str:
        """Its name among the chosen values."""
        return self.name.replace("-", "_")

    def parse(self, where: str, given: object, folder: str = "") -> object:
        """The value that the command line or a file gives it, in its one spelling.

        Args:
            where: the option, or the file and key, for messages.
            given: the text, or the file's value.
            folder: the base of a relative path; "" on the command line.

        Raises:
            BadOptions: the value is invalid.

        """
        value = self.kind.check(where, given)
        if not isinstance(value, str):
            return value
        if self.takes == "FILE" and is_secret(value):
            raise BadOptions(f"{where} {NOT_A_PATH}")
        if self.takes in {"FILE", "DIR"}:
            return resolve_path(where, value, folder)
        if self.kind is OptionType.LIST:
            return ",".join(addresses_of(value))
        return address_of(value) if self.takes in {"ADDRESS", "HOST:PORT", "MEMBER"} else unquoted(value)


_T, _W, _N, _F, _L, _MS = OptionType

OPTIONS: Final = (
    Option(
        "listen", _T, "ADDRESS",
        f"where to listen: HOST:PORT or unix:/PATH (default {DEFAULT_LISTEN}, or this machine's address in --cluster)",
    ),
    Option("advertise", _T, "ADDRESS", "the HOST:PORT that others connect to, if it differs from --listen"),
    Option("listen-fd", _W, "N", "listen on the inherited socket with this file descriptor", in_file=False),
    Option("cluster", _L, "A,B,C", "form a group of these 1, 3, 5 or 7 replicas; give all of them the same list"),
    Option("join", _L, "A,B", "join a running group, given the address of at least one member"),
    Option("replace", _T, "MEMBER", "with --join: replace this member (id or address)"),
    Option("data-dir", _T, "DIR", "the directory for the replica's log and snapshots"),
    Option("memory", _F, "", "keep nothing on disk, so a replica that stops loses its data"),
    Option("database", _T, "URL", "keep the log and snapshots in this PostgreSQL database instead of on disk"),
    Option("config", _T, "FILE", "read options from this TOML file", in_file=False),
    Option("refuse-old-clients", _F, "", "has no effect: the handshake of version 0.1.0 is always refused"),
    Option("secret-file", _T, "FILE", "the file with the group's secret, which is created if it is missing"),
    Option("lease", _N, "SECONDS", f"how long unnamed objects outlast their last process (default {LEASE_S:g})"),
    Option("heartbeat-ms", _MS, "MS", "how often the leader tells the others that it is alive (default 200)"),
    Option("election-ms", _MS, "MS", "how long a leader may be silent before it is replaced (default 600)"),
    Option("tls-cert", _T, "FILE", "this replica's certificate (PEM), in place of the secret"),
    Option("tls-key", _T, "FILE", "the key of --tls-cert (PEM), if it is in a separate file"),
    Option("tls-ca", _T, "FILE", "the certificate (PEM) of the authority that signs all the others"),
    Option("tls-names", _T, "FILE", "with --tls-ca: the file that assigns rights to certificates"),
    Option("connections-max", _W, "N", f"the most connections at a time (default {CONNECTIONS_MAX})"),
    Option(
        "calls-per-second-max", _W, "N",
        f"the most calls a second for one process; a namespace gets twice that (default {CALLS_PER_SECOND_MAX})",
    ),
    Option(
        "queued-mb-max", _W, "MB",
        f"the most data in a namespace's queues and containers; one process gets half (default {QUEUED_MB_MAX})",
    ),
    Option("zone", _T, "NAME", "this replica's rack or data centre; status warns if one zone has a majority"),
    Option("domain", _T, "NAME", "answer DNS queries for this name with the members' addresses"),
    Option("dns-listen", _T, "ADDRESS", "with --domain: where to answer DNS queries (default port 53 of --listen)"),
    Option("route53", _T, "ZONE", "with --domain: publish the records in this Route 53 zone instead"),
    Option("metrics", _T, "HOST:PORT", "serve /metrics, /healthz and /readyz here, without authentication"),
    Option("metrics-names", _F, "", "with --metrics: name the busiest objects and their holders"),
    Option("page", _T, "HOST:PORT", "serve the live page, which `dthreading page` opens"),
    Option("log-level", _T, "LEVEL", "debug, info, warning or error (default info)"),
    Option("log-json", _F, "", "write each log message as a line of JSON"),
    Option("check", _T, "DIR", "check this data directory for damage, and exit", in_file=False),
    Option(
        "recover-unsafe", _T, "DIR",
        "make a new group in --data-dir from the data directory of a surviving replica, and exit",
        in_file=False,
    ),
    Option("restore", _T, "FILE", "make a new group from this backup, and exit", in_file=False),
    Option("print-schema", _F, "", "print the SQL that creates the tables of --database, and exit", in_file=False),
    Option("yes", _F, "", "with --recover-unsafe: do not ask for confirmation", in_file=False),
    Option("embedded", _T, "DIR", argparse.SUPPRESS, in_file=False),
    Option("idle-exit", _N, "SECONDS", argparse.SUPPRESS, in_file=False),
)  # fmt: skip
"""In the order of the help. Flags that are not given are None, so that the file may have them."""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise BadOptions(f"{message}; `dthreading-server --help` lists the options")


def parser() -> argparse.ArgumentParser:
    """For the command line."""
    made = _Parser(
        prog="dthreading-server",
        description="One replica of a dthreading group. Without options: a durable group of one on loopback.\n"
        "`dthreading-server install OPTIONS` makes it a service, and `uninstall` takes that back; both have --help.",
        epilog=f"{EXIT_CODES_HELP}\nThe manual came with the package: `dthreading docs operations` is about replicas.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    for option in OPTIONS:
        if option.kind is OptionType.FLAG:
            made.add_argument(f"--{option.name}", action="store_true", default=None, help=option.help)
        else:
            parse = functools.partial(option.parse, f"--{option.name}")
            made.add_argument(f"--{option.name}", type=parse, metavar=option.takes, help=option.help)
    add_completion(made)
    made.add_argument("--version", action="version", version=f"dthreading-server {__version__}")
    return made


def read_file(path: str) -> dict[str, Any]:
    """What a TOML file chooses, by the options' keys. Its relative paths are resolved against its folder.

    Raises:
        BadOptions: with what is wrong with it.

    """
    if not path:
        raise BadOptions("--config is empty: name a file")
    known = {option.name: option for option in OPTIONS if option.in_file}
    try:
        table = read_settings(path, known)
    except ValueError as error:
        raise BadOptions(str(error)) from None
    return {known[key].key: known[key].parse(f"{path}: {key}", value, folder_of(path)) for key, value in table.items()}
