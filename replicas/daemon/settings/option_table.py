# SPDX-License-Identifier: Apache-2.0
"""The one table of the server's options. The command line, the TOML file and `--help` are made of it.

What the chosen values mean together is options.py's business.
"""

from __future__ import annotations

import argparse
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Any, Final, NoReturn

from dthreading.wire.completion import add_completion
from dthreading.wire.text import text_of
from replicas import __version__
from replicas.daemon.exits import EXIT_CODES_HELP
from replicas.daemon.settings.address import BadOptions
from replicas.daemon.settings.placement import DEFAULT_LISTEN
from replicas.replica.shares import CALLS_PER_SECOND_MAX, QUEUED_MB_MAX

__all__ = ["CONNECTIONS_MAX", "LEASE_S", "OPTIONS", "Kind", "Option", "parser", "read_file"]

CONNECTIONS_MAX: Final = 16_000
"""Connections a replica holds at one time: a descriptor and about 4 KB each. Ten thousand idle ones must be no harm."""

LEASE_S: Final = 10.0
"""How long automatic objects outlive the last session of their namespace: by default as long as a lease."""


class Kind(Enum):
    """What an option takes, as a file's complaint names it."""

    TEXT = "a string"
    WHOLE = "a whole number"
    NUMBER = "a number"
    FLAG = "true or false"
    LIST = "a string or a list of strings"

    def check(self, where: str, value: object) -> object:
        """The value as the command line would have it. Raises BadOptions where a file has something else."""
        match self, value:
            case (Kind.TEXT | Kind.LIST, str()) | (Kind.FLAG, bool()):
                return value
            case Kind.LIST, list() if all(type(item) is str for item in value):
                return ",".join(value)
            case (Kind.WHOLE | Kind.NUMBER, int() | float()) if type(value) in _NUMBERS[self]:
                return value if self is Kind.WHOLE else float(value)
        raise BadOptions(f"{where} must be {self.value}")


_NUMBERS: Final = {Kind.WHOLE: (int,), Kind.NUMBER: (int, float)}
_TYPES: Final = {Kind.WHOLE: int, Kind.NUMBER: float}


@dataclass(frozen=True, slots=True)
class Option:
    """One row."""

    name: str
    kind: Kind
    takes: str
    """What stands for its value in the help; "" for a flag. FILE and DIR are paths."""
    help: str
    in_file: bool = True
    """Whether the file knows it, by the same name."""

    @property
    def key(self) -> str:
        """Its name among the chosen values."""
        return self.name.replace("-", "_")


_T, _W, _N, _F, _L = Kind

OPTIONS: Final = (
    Option(
        "listen", _T, "ADDRESS",
        f"where to listen: HOST:PORT or unix:/PATH (default {DEFAULT_LISTEN}, or this machine's address in --cluster)",
    ),
    Option("advertise", _T, "ADDRESS", "HOST:PORT that others find this replica at, if it is another one"),
    Option("listen-fd", _W, "N", "take this listening socket, already bound, instead of binding one", in_file=False),
    Option("cluster", _L, "A,B,C", "the addresses of all 1, 3, 5 or 7 replicas, the same list for each of them"),
    Option("join", _L, "A,B", "join the running group of these replicas, as a new member of it"),
    Option("replace", _T, "MEMBER", "with --join: take the place of this member, named by id or address"),
    Option("data-dir", _T, "DIR", "where the log and the snapshots are kept"),
    Option("memory", _F, "", "keep nothing on disk: what all replicas forget is gone"),
    Option("database", _T, "URL", "keep log and snapshots in this PostgreSQL, and nothing on disk: postgresql://..."),
    Option("config", _T, "FILE", "a TOML file with the same names as these options", in_file=False),
    Option(
        "refuse-old-clients", _F, "",
        "refuse programs and replicas of the first release, which do not notice who stands in between",
    ),
    Option("secret-file", _T, "FILE", "the secret that clients and replicas share; made when it is not there"),
    Option("lease", _N, "SECONDS", f"automatic objects outlive their last user so long (default {LEASE_S:g})"),
    Option("heartbeat-ms", _W, "MS", "how often the leader is heard (default 200)"),
    Option("election-ms", _W, "MS", "silence after which a leader is replaced (default 600)"),
    Option("tls-cert", _T, "FILE", "a certificate of your own for this replica (PEM), in place of the secret"),
    Option("tls-key", _T, "FILE", "its key (PEM), if that is in a file of its own"),
    Option("tls-ca", _T, "FILE", "the authority whose certificates clients and replicas show (PEM)"),
    Option("tls-names", _T, "FILE", "with --tls-ca: what the owner of each certificate may do"),
    Option("connections-max", _W, "N", f"connections held at one time (default {CONNECTIONS_MAX})"),
    Option(
        "calls-per-second-max", _W, "N",
        f"calls a second of one session; of a namespace twice as many (default {CALLS_PER_SECOND_MAX})",
    ),
    Option("queued-mb-max", _W, "MB", f"what a namespace's queues hold, a process's half (default {QUEUED_MB_MAX})"),
    Option("zone", _T, "NAME", "what fails together with this machine: status warns of a majority in one zone"),
    Option("domain", _T, "NAME", "answer questions of DNS for this name with the addresses of all replicas"),
    Option("dns-listen", _T, "ADDRESS", "with --domain: where to answer them (default: port 53, as --listen)"),
    Option("route53", _T, "ZONE", "keep the records of --domain in this hosted zone of Amazon's instead"),
    Option("metrics", _T, "HOST:PORT", "serve /metrics for Prometheus, /healthz and /readyz there, to whoever asks"),
    Option("metrics-names", _F, "", "with --metrics: name the objects with the longest lines, and who holds them"),
    Option("page", _T, "HOST:PORT", "serve the page of who holds and who waits there; `dthreading page` opens it"),
    Option("log-level", _T, "LEVEL", "debug, info, warning or error (default info)"),
    Option("log-json", _F, "", "log one JSON object a line"),
    Option("check", _T, "DIR", "examine this data directory, say what was found, and end", in_file=False),
    Option(
        "recover-unsafe", _T, "DIR",
        "a majority is lost: make a new group in --data-dir of what this survivor's directory holds, and end",
        in_file=False,
    ),
    Option("restore", _T, "FILE", "make a group in --data-dir or --database of this backup, and end", in_file=False),
    Option("print-schema", _F, "", "print the SQL that makes the tables for --database, and end", in_file=False),
    Option("yes", _F, "", "with --recover-unsafe: do not ask", in_file=False),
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
        if option.kind is Kind.FLAG:
            made.add_argument(f"--{option.name}", action="store_true", default=None, help=option.help)
        else:
            kind = _TYPES.get(option.kind, str)
            made.add_argument(f"--{option.name}", type=kind, metavar=option.takes, help=option.help)
    add_completion(made)
    made.add_argument("--version", action="version", version=f"dthreading-server {__version__}")
    return made


def read_file(path: str) -> dict[str, Any]:
    """What a TOML file chooses, by the options' keys.

    Raises:
        BadOptions: with what is wrong with it.

    """
    import tomllib  # noqa: PLC0415 - few replicas have such a file, and all wait for what is imported

    if not path:
        raise BadOptions("--config is empty: name a file")
    try:
        data = Path(path).read_bytes()
    except OSError as error:
        raise BadOptions(f"cannot read the configuration {path}: {error.strerror}") from None
    try:
        table = tomllib.loads(text_of(data))
    except tomllib.TOMLDecodeError as error:
        raise BadOptions(f"{path} is not a TOML file: {error}") from None
    except ValueError as error:
        raise BadOptions(f"{path} {error}") from None
    known = {option.key: option.kind for option in OPTIONS if option.in_file}
    values = {}
    for key, value in table.items():
        name = key.replace("-", "_")
        if name not in known:
            raise BadOptions(
                f"{path} has an unknown key {key!r}; known are {', '.join(sorted(known)).replace('_', '-')}"
            )
        values[name] = known[name].check(f"{path}: {key}", value)
    return values
