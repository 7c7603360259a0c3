# SPDX-License-Identifier: Apache-2.0
"""Parses and checks the server's options, from the command line, the TOML file and the defaults.

option_table.py has the options themselves. Here a file and the environment are read, and nothing else is opened.
The command line wins over the file, the file over the defaults. The file's keys are the options' names:

    listen = "127.0.0.1:7450"
    data-dir = "/var/lib/dthreading"
    cluster = ["127.0.0.1:7450", "127.0.0.1:7451", "127.0.0.1:7452"]
"""

from __future__ import annotations

import importlib.util
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from dthreading._system.spellings import NOT_A_PATH, is_secret
from dthreading.wire import limits
from dthreading.wire.auth.keys import Certificates
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.domain import DomainOptions, domain_options
from replicas.daemon.settings.option_table import CONNECTIONS_MAX, LEASE_S, parser, read_file
from replicas.daemon.settings.paths import resolve_path
from replicas.daemon.settings.placement import Placement, explicit_place, for_rejoining, locate
from replicas.paxos.consensus import Timing
from replicas.replica.clients.quota_limits import CALLS_PER_SECOND_MAX, QUEUED_MB_MAX
from replicas.storage.identity_file import IDENTITY_NAME

__all__ = ["PASSWORD", "Address", "BadOptions", "Options", "parse"]

EMBEDDED_IDLE_S: Final = 5.0
"""How long an idle and empty embedded group stays: longer than the gap between two runs of a script under edit."""

EMBEDDED_DATA: Final = "replica"
"""The name of the embedded group's data directory in its directory."""

PASSWORD: Final = re.compile(r"://[^/@:]*:[^/@]*@|password\s*=")
"""Where libpq finds one in a connection string."""

LOG_LEVELS: Final = ("debug", "info", "warning", "error")


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """Everything the operator chose, checked. Times are in the units their names say."""

    check: Path | None
    """A directory to examine, instead of serving."""
    recover: Path | None
    """A survivor's directory to make a new group of, in `data_dir`, instead of serving."""
    restore: Path | None
    """A backup to make a new group of, likewise."""
    print_schema: bool
    confirmed: bool
    address: Address
    """The address that others know it by."""
    listen: Address
    """The address that its socket is bound to."""
    listen_fd: int | None
    cluster: tuple[Address, ...]
    """All members in the order of their ids; just `address` for a group of one."""
    join: tuple[Address, ...]
    """Replicas of a group that runs, which this one is to join; () when it forms one."""
    replace: str
    """The member, by id or address, whose place it takes; "" for none."""
    has_explicit_address: bool
    """Whether `address` or `listen` was given explicitly, not derived from a list or a default."""
    problem: str
    """What is wrong with the options that place it. That is fatal unless its directory says where it belongs."""
    stored_id: int = 0
    """Its id, as its directory has it."""
    data_dir: Path
    memory: bool
    """Whether it has no directory; also true with `database`."""
    database: str
    """What libpq is to connect to; "" where replicas keep the log themselves."""
    certificates: Certificates | None
    """Certificates that an authority has issued; None: the secret is used."""
    names_file: Path
    """The file that gives the rights of each certificate's owner."""
    secret_file: Path | None
    """None: the default path, which this user's clients read too."""
    embedded: bool
    idle_exit_s: float
    lease_s: float
    heartbeat_ms: int
    election_ms: int
    connections_max: int
    calls_per_second_max: int
    queued_mb_max: int
    names: DomainOptions | None
    """The DNS options; None without a domain."""
    metrics: Address | None
    """Where metrics are served, if anywhere."""
    metrics_names: bool
    """Whether the metrics name objects and programs."""
    page: Address | None
    zone: str
    """The operator's name for this machine's failure domain; "" if none is given."""
    log_level: str
    log_json: bool

    @property
    def is_offline(self) -> bool:
        """Whether it is about a directory or file, and no replica is to serve."""
        return any((self.check, self.recover, self.restore, self.print_schema))

    @property
    def timing(self) -> Timing:
        return Timing(heartbeat_ms=self.heartbeat_ms, election_ms=self.election_ms)

    @property
    def replica(self) -> int:
        """The id of this replica: at first its place in the list, from 1. One that joins is given it by the group."""
        return self.stored_id or (0 if self.join else self.cluster.index(self.address) + 1)


def default_data_dir(environment: Mapping[str, str]) -> Path:
    """The user's state directory, by the XDG specification."""
    base = Path(environment.get("XDG_STATE_HOME", ""))
    if not base.is_absolute():  # counts as not set, by the specification of that variable
        try:
            base = Path.home() / ".local" / "state"
        except RuntimeError:
            raise BadOptions(
                "this user has no home directory: name one with --data-dir, or set XDG_STATE_HOME"
            ) from None
    return base / "dthreading" / "server"


def parse(argv: Sequence[str], environment: Mapping[str, str]) -> Options:
    """Read the command line, and the file it names.

    Raises:
        BadOptions: with the one sentence that says what to change.

    """
    given = {name: value for name, value in vars(parser().parse_args(argv)).items() if value is not None}
    if PASSWORD.search(given.get("database", "")):
        raise BadOptions(
            "--database has a password, which `ps` shows to all: put it in PGPASSFILE or PGPASSWORD, or the whole URL"
            " in the file of --config"
        )
    file = given.pop("config", None)
    written = read_file(file) if file is not None else {}
    if "join" in given and "cluster" in written and "cluster" not in given:
        written = for_rejoining(written)
    return _checked({**written, **given}, environment)


def _checked(values: dict[str, Any], environment: Mapping[str, str]) -> Options:
    _check_paths(values)
    _check_database(values)
    embedded = values.get("embedded")
    if embedded is not None:
        # The directory also holds the socket, and the log file that our starter opened.
        values = {**values, "data_dir": str(Path(embedded) / EMBEDDED_DATA)}
        clash = [name for name in ("cluster", "join", "memory", "listen_fd") if values.get(name)]
        if clash:
            name = clash[0].replace("_", "-")
            raise BadOptions(f"--embedded is one durable replica in its own directory: it goes without --{name}")
    database = values.get("database", "")
    data_dir = Path(os.devnull if database else values.get("data_dir") or default_data_dir(environment)).absolute()
    place, problem = _located(values, data_dir)
    recover = values.get("recover_unsafe")
    if recover is not None and not values.get("data_dir"):
        raise BadOptions(f"--recover-unsafe {recover} leaves that directory as it is: name the new one with --data-dir")
    options = Options(
        check=Path(values["check"]).absolute() if values.get("check") else None,
        recover=Path(recover).absolute() if recover is not None else None,
        restore=Path(values["restore"]).absolute() if values.get("restore") else None,
        print_schema=bool(values.get("print_schema")),
        confirmed=bool(values.get("yes")),
        address=place.address,
        listen=place.listen,
        listen_fd=values.get("listen_fd"),
        cluster=place.cluster,
        join=place.join,
        replace=str(values.get("replace") or ""),
        has_explicit_address=explicit_place(values) is not None,
        problem=problem,
        data_dir=data_dir,
        memory=bool(values.get("memory") or database),
        database=database,
        certificates=_certificates(values),
        names_file=Path(values.get("tls_names") or "").absolute(),
        secret_file=_secret_file(values, environment),
        embedded=embedded is not None,
        idle_exit_s=values.get("idle_exit", EMBEDDED_IDLE_S),
        lease_s=values.get("lease", LEASE_S),
        heartbeat_ms=values.get("heartbeat_ms", 200),  # at 150 an idle leader exceeds its budget of 0.5 % of a core
        election_ms=values.get("election_ms", 600),
        connections_max=values.get("connections_max", CONNECTIONS_MAX),
        calls_per_second_max=values.get("calls_per_second_max", CALLS_PER_SECOND_MAX),
        queued_mb_max=values.get("queued_mb_max", QUEUED_MB_MAX),
        names=domain_options(values, (place.address, *place.cluster), place.listen),
        metrics=_metrics(values),
        metrics_names=bool(values.get("metrics_names")),
        page=_tcp_address(values, "page", "browsers"),
        zone=str(values.get("zone", "")),
        log_level=str(values.get("log_level", "info")).lower(),
        log_json=bool(values.get("log_json")),
    )
    _check_numbers(options)
    if options.memory and values.get("data_dir"):
        raise BadOptions("--memory keeps nothing on disk, so it goes without --data-dir")
    return options


def _located(values: dict[str, Any], data_dir: Path) -> tuple[Placement, str]:
    """Its place, and the problem in the options. If the directory was used before, a problem is not raised yet: see
    `start_mode`.
    """
    try:
        return locate(values), ""
    except BadOptions as error:
        if not os.path.exists(data_dir / IDENTITY_NAME):  # noqa: PTH110 - which raises nothing
            raise
        return explicit_place(values) or locate({}), str(error)


PATHS: Final = (
    "check", "recover_unsafe", "restore", "data_dir", "secret_file", "embedded", "tls_cert", "tls_key", "tls_ca",
    "tls_names",
)  # fmt: skip


def _check_paths(values: dict[str, Any]) -> None:
    """Refuses empty paths, which come from unset variables: `--check "$DIRECTORY"` must not start a replica instead."""
    for name in PATHS:
        if values.get(name) == "":
            raise BadOptions(f"--{name.replace('_', '-')} is empty: name a file or directory")


def _check_database(values: dict[str, Any]) -> None:
    if "database" in values:
        if not values["database"].strip():
            raise BadOptions("--database is empty: write postgresql://USER@HOST/DATABASE")
        for name in ("cluster", "join", "replace", "data_dir", "memory", "embedded", "check", "recover_unsafe"):
            if values.get(name):
                raise BadOptions(
                    "--database keeps the log, and the group's members are the servers that are started with it: it"
                    f" goes without --{name.replace('_', '-')}"
                )
    if ("database" in values or values.get("print_schema")) and importlib.util.find_spec("psycopg") is None:
        raise BadOptions("--database needs one more package here: pip install 'psycopg[binary]'")


def _secret_file(values: dict[str, Any], environment: Mapping[str, str]) -> Path | None:
    variable = "DTHREADING_SECRET_FILE"
    if "secret_file" not in values and is_secret(environment.get(variable, "")):
        raise BadOptions(f"{variable} {NOT_A_PATH}")
    text = values.get("secret_file") or resolve_path(variable, environment.get(variable, ""))
    return Path(text).absolute() if text else None


def _certificates(values: dict[str, Any]) -> Certificates | None:
    given = [name for name in ("tls_cert", "tls_key", "tls_ca", "tls_names") if values.get(name)]
    if not given:
        return None
    for name in ("tls_cert", "tls_ca", "tls_names"):
        if name not in given:
            raise BadOptions(
                "certificates of your own take --tls-cert (this replica's), --tls-ca (who has issued the others') and"
                f" --tls-names (what each may do): --{name.replace('_', '-')} is missing"
            )
    paths = (values.get(name) for name in ("tls_cert", "tls_key", "tls_ca"))
    return Certificates(*(str(Path(path).absolute()) if path else "" for path in paths))


def _metrics(values: dict[str, Any]) -> Address | None:
    if values.get("metrics_names") and "metrics" not in values:
        raise BadOptions("--metrics-names says what --metrics tells, so it goes with that")
    return _tcp_address(values, "metrics", "monitoring systems")


def _tcp_address(values: dict[str, Any], name: str, visitors: str) -> Address | None:
    address = Address.parse(values[name]) if name in values else None
    if address is not None and address.path:
        raise BadOptions(f"--{name} {address}: {visitors} ask by TCP, so this is HOST:PORT")
    return address


def _check_numbers(options: Options) -> None:
    if options.log_level not in LOG_LEVELS:
        raise BadOptions(f"--log-level {options.log_level} is unknown; it is one of {', '.join(LOG_LEVELS)}")
    if not limits.SESSION_TTL_MS_MIN <= options.lease_s * 1000 <= limits.SESSION_TTL_MS_MAX:
        shortest, longest = limits.SESSION_TTL_MS_MIN / 1000, limits.SESSION_TTL_MS_MAX / 1000
        raise BadOptions(f"--lease {options.lease_s:g} is out of range: it is from {shortest:g} to {longest:g} seconds")
    if options.heartbeat_ms < 5:
        raise BadOptions(f"--heartbeat-ms {options.heartbeat_ms} is too short: at least 5")
    if options.election_ms < 3 * options.heartbeat_ms:
        raise BadOptions(
            f"--election-ms {options.election_ms} must be at least three times --heartbeat-ms {options.heartbeat_ms}:"
            " one late heartbeat is no reason for an election"
        )
    if options.connections_max < 10:
        raise BadOptions(f"--connections-max {options.connections_max} is too small: at least 10")
    for name, value in (
        ("calls-per-second-max", options.calls_per_second_max),
        ("queued-mb-max", options.queued_mb_max),
    ):
        if value < 1:
            raise BadOptions(f"--{name} {value} is too small: at least 1")
    if not options.idle_exit_s > 0:
        raise BadOptions("--idle-exit must be more than 0 seconds")
