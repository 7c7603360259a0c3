# SPDX-License-Identifier: Apache-2.0
"""Configures libpq: the connection parameters that follow from `--database`, and the trusted certificates."""

from __future__ import annotations

import os
import re
import ssl
from pathlib import Path
from typing import Any, Final, TypeAlias

import psycopg
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict

from replicas.daemon.process.exits import ExitCode, FatalError

__all__ = [
    "ConnectionParameters",
    "connection_parameters",
    "parse_connection_string",
    "use_system_certificates",
    "with_rotated_hosts",
]

ConnectionParameters: TypeAlias = dict[str, Any]
"""Strings by libpq's keywords. `Any` lets them be unpacked into psycopg's `connect`, which also has other options."""

DEFAULTS: Final = {
    "connect_timeout": "2",
    "keepalives_idle": "5",
    "keepalives_interval": "2",
    "tcp_user_timeout": "15000",
}
"""Connection parameters that keep threads from waiting long for a dead host. The operator can override them."""

CERTIFICATE_BUNDLES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
"""Where Debian, Red Hat, SUSE and Alpine keep the trusted authorities, for a Python that does not know the place."""

_UNESCAPED_PASSWORD: Final = re.compile(r"postgres(ql)?://[^?]*[/@][^?]*@")
"""Matches a password with an unescaped / or @. libpq takes its parts for host, port or database, and shows them in
errors.
"""


def parse_connection_string(url: str) -> ConnectionParameters:
    """Returns the parameters that the string itself sets.

    Raises:
        FatalError: the string is invalid. The message does not quote it, since it may contain a password.

    """
    if _UNESCAPED_PASSWORD.match(url):
        message = "--database has an @ after its host: in names and passwords write / as %2F and @ as %40"
        raise FatalError(ExitCode.REFUSED, message)
    try:
        return conninfo_to_dict(url)
    except (psycopg.Error, UnicodeError):  # their text may quote the string
        message = "--database is not a connection string: write postgresql://USER@HOST/DATABASE"
        raise FatalError(ExitCode.REFUSED, message) from None


def connection_parameters(url: str) -> ConnectionParameters:
    """Like `parse_connection_string`, but adds our defaults and the parameters that we depend on."""
    explicit = parse_connection_string(url)
    fixed = {"target_session_attrs": "read-write", "client_encoding": "utf8"}
    # Our defaults must not override what libpq takes from PGCONNECT_TIMEOUT and PGSERVICE.
    from_environment = {
        option.keyword.decode(): os.fsdecode(option.val) for option in pq.Conninfo.get_defaults() if option.val
    }
    defaults = {key: from_environment.get(key, value) for key, value in DEFAULTS.items()}
    return {**defaults, **explicit, **fixed}


def with_rotated_hosts(parameters: ConnectionParameters) -> ConnectionParameters:
    """Returns a copy in which the first of the hosts is the last."""
    rotated = dict(parameters)
    for key in parameters.keys() & {"host", "hostaddr", "port"}:
        first, *rest = parameters[key].split(",")
        rotated[key] = ",".join([*rest, first])
    return rotated


def use_system_certificates() -> None:
    """Makes `sslrootcert=system` work with psycopg's wheels, whose OpenSSL looks in a folder of the build machine."""
    paths = ssl.get_default_verify_paths()
    bundle: str | None = paths.cafile
    if not bundle:
        bundle = next((path for path in CERTIFICATE_BUNDLES if Path(path).is_file()), None)
    for variable, path in (("SSL_CERT_FILE", bundle), ("SSL_CERT_DIR", paths.capath)):
        if path:
            os.environ.setdefault(variable, path)
