# SPDX-License-Identifier: Apache-2.0
"""Configures libpq: the connection parameters that follow from `--database`, and the trusted certificates."""

import os
import re
import ssl
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

import psycopg
from psycopg import pq
from psycopg.conninfo import conninfo_attempts, conninfo_to_dict, make_conninfo

from replicas.daemon.process.exits import ExitCode, FatalError

__all__ = [
    "ADDRESS_KEYS",
    "ConnectionParameters",
    "connection_parameters",
    "has_sslmode",
    "parse_connection_string",
    "split_by_address",
    "use_system_certificates",
]

type ConnectionParameters = dict[str, Any]
"""Strings by libpq's keywords. `Any` lets them be unpacked into psycopg's `connect`, which also has other options."""

ADDRESS_KEYS: Final = ("host", "hostaddr", "port")
"""The parameters that say where a database is. Each may be a list."""

DEFAULTS: Final = {
    "connect_timeout": "2",
    "keepalives_idle": "5",
    "keepalives_interval": "2",
    "tcp_user_timeout": "15000",
}
"""Connection parameters that keep threads from waiting long for a dead host. The operator can override them."""

_DEFAULT_SSLMODE: Final = "prefer"
"""With it, libpq silently does without TLS if the other end declines it."""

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

_QUOTATION: Final = re.compile(r'((?:(?:missing|separator|matching) "[]=]"|[^"])*+)"(.*)"([^"]*)', re.DOTALL)
"""Splits a message of libpq around all that it quotes from the connection string."""

_NAME: Final = re.compile(r"(?:^|[?&\s])([\w-]+)\s*=")
"""Finds the names of parameters, and the parts of an unquoted password that look like them."""

_MISSPELLING_RATIO: Final = 0.75
"""A name this similar to a keyword of libpq is shown even after a password."""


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
    except psycopg.Error as error:
        mistake = _without_secrets(str(error).strip(), url)
    except UnicodeError:
        mistake = "invalid UTF-8"
    message = f"--database is not a connection string ({mistake}): write postgresql://USER@HOST/DATABASE"
    raise FatalError(ExitCode.REFUSED, message)


def _without_secrets(message: str, url: str) -> str:
    """Removes what libpq's message quotes, unless that is clearly a parameter's name and no part of a password."""
    parts = _QUOTATION.fullmatch(message)
    if parts is None:
        return message if message.isascii() else "libpq refuses it"  # a translation may have other quotation marks
    before, quoted, after = parts.groups()
    before_password, *_ = re.split(r"(?i)(?:pass|pwd)[\w%]*\s*=", url)
    after_login = before_password[url.rfind("@") + 1 :]
    if quoted in _NAME.findall(after_login):
        return message
    keywords = [option.keyword.decode() for option in pq.Conninfo.parse(b"")]
    if quoted in _NAME.findall(url) and get_close_matches(quoted, keywords, cutoff=_MISSPELLING_RATIO):
        return message
    return f'{before}"..."{after}'


def connection_parameters(url: str) -> ConnectionParameters:
    """Like `parse_connection_string`, but adds our defaults and the parameters that we depend on."""
    explicit = parse_connection_string(url)
    # libpq would believe a pooler, which may still announce a promoted standby as read-only. `DatabaseDialer` asks.
    fixed = {"target_session_attrs": "any", "client_encoding": "utf8"}
    effective = _effective(explicit)
    defaults = {key: effective.get(key, value) for key, value in DEFAULTS.items()}
    return {**defaults, **explicit, **fixed}


def has_sslmode(parameters: ConnectionParameters) -> bool:
    """Whether the parameters set `sslmode`, or a service file or the environment changes libpq's default."""
    return "sslmode" in parameters or _effective(parameters).get("sslmode", _DEFAULT_SSLMODE) != _DEFAULT_SSLMODE


def _effective(parameters: ConnectionParameters) -> ConnectionParameters:
    """The parameters with what libpq adds from a service file and the environment, apart from two that are set here."""
    # libpq reads a named service only for a connection. The invalid value ends that before it opens a socket.
    text = make_conninfo(**parameters | {"channel_binding": "invalid", "password": "unused"})
    connection = pq.PGconn.connect_start(text.encode())
    try:
        return {option.keyword.decode(): os.fsdecode(option.val) for option in connection.info if option.val}
    finally:
        connection.finish()


def split_by_address(parameters: ConnectionParameters) -> list[ConnectionParameters]:
    """Returns the parameters for each address of each host, in order.

    Raises:
        OperationalError: no host's name was found, or the hosts do not match the ports.
        FatalError: a host's name is invalid.

    """
    addresses = {key: value for key, value in _effective(parameters).items() if key in ADDRESS_KEYS}
    try:
        return conninfo_attempts(parameters | addresses)
    except UnicodeError as error:
        raise FatalError(ExitCode.REFUSED, f"--database names a host that cannot be looked up: {error}") from None


def use_system_certificates() -> None:
    """Makes `sslrootcert=system` work with psycopg's wheels, whose OpenSSL looks in a folder of the build machine."""
    paths = ssl.get_default_verify_paths()
    bundle: str | None = paths.cafile
    if not bundle:
        bundle = next((path for path in CERTIFICATE_BUNDLES if Path(path).is_file()), None)
    for variable, path in (("SSL_CERT_FILE", bundle), ("SSL_CERT_DIR", paths.capath)):
        if path:
            os.environ.setdefault(variable, path)
