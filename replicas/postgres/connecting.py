# SPDX-License-Identifier: Apache-2.0
"""Opens blocking connections to PostgreSQL, and checks that the database is suitable.

`DatabaseDialer` is the entry point. It tries each address of `--database`, refuses a standby, a pooler or an old
version, and applies our `SETTINGS`. The rest of the module serves it:

- The functions at the top turn the connection string into libpq's parameters. Their errors never quote a password.
- `Login` reads the user and password again for each connection.
- `Silence` and `DatabaseConnection` give up a statement when no byte moves, which tells a dead link from a slow one.
"""

import contextlib
import fcntl
import os
import re
import secrets
import ssl
import sys
import termios
import threading
import time
from collections.abc import Callable, Iterator
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from typing import Any, Final

import psycopg
from psycopg import pq, sql
from psycopg.abc import PQGen
from psycopg.conninfo import conninfo_attempts, conninfo_to_dict, make_conninfo
from psycopg.rows import TupleRow

from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.process.log_output import log
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.option_table import read_file

# --- Connection parameters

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
"""libpq's default, with which it silently does without TLS if the other end declines it."""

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


# --- The login

LOGIN_KEYS: Final = frozenset({"user", "password", "passfile", "sslpassword"})
"""The parameters that make up a login. They include the user, since some secret managers alternate between two roles.
"""


class Login:
    """Reads the database's user and password again from the file of `--config`, so that they can change without a
    restart.

    libpq does the same by itself for its password file. This class keeps the latest usable values of `LOGIN_KEYS`.

    Args:
        url: the connection string with which the server has started.
        config: the file that it came from; None if there is none that can be read again.

    """

    def __init__(self, url: str, config: Path | None) -> None:
        self._config = config
        self._latest = parse_connection_string(url)
        self._logged_problem = ""

    def applied_to(self, parameters: ConnectionParameters) -> ConnectionParameters:
        """Reads the file, and returns a copy of the parameters with its login."""
        if self._config is None:
            return parameters
        problem = self._reload()
        if problem and problem != self._logged_problem:
            log.warning("%s %s; the database's former password stays in use", self._config, problem)
        self._logged_problem = problem
        login = {key: value for key, value in self._latest.items() if key in LOGIN_KEYS}
        return {key: value for key, value in parameters.items() if key not in LOGIN_KEYS} | login

    def _reload(self) -> str:
        """Returns why the file cannot be used; "" if its login was taken."""
        try:
            current = parse_connection_string(read_file(str(self._config))["database"])
        except BadOptions as error:  # its text may quote a misplaced password, so only the line number is shown
            line = re.search(r"at line \d+", str(error))
            return f"is not valid TOML {line[0]}" if line else "cannot be read, or has an invalid setting"
        except FatalError, KeyError:
            return "has no valid connection string as `database`"
        if _destination(current) != _destination(self._latest):  # our database must not be sent another's password
            return "names another host or database, which needs a restart"
        self._latest = current
        return ""


def _destination(parameters: ConnectionParameters) -> list[str | None]:
    database = parameters.get("dbname") or parameters.get("user")  # libpq's default
    return [database, *map(parameters.get, ("host", "hostaddr", "port", "service"))]


# --- Timeouts


class Silence:
    """Measures for how long no byte has moved on a socket during one request."""

    def __init__(self, descriptor: int, now_s: float) -> None:
        self._descriptor = descriptor
        self._queued = 0, 0
        """The bytes in the kernel's send and receive queues at the last check."""
        self.since_s = now_s
        """When a byte last moved. The owner sets it whenever it reads or writes."""

    def seconds(self, now_s: float) -> float:
        """Returns the time since a byte last moved, after resetting `since_s` if the kernel's queues have changed.

        Call it periodically. The kernel goes on sending for seconds after the last write, which shows only as a change
        in the sizes of its queues.
        """
        queued = self._queue_bytes(termios.TIOCOUTQ), self._queue_bytes(termios.FIONREAD)
        if queued != self._queued:
            self._queued = queued
            self.since_s = now_s
        return now_s - self.since_s

    def _queue_bytes(self, request: int) -> int:
        """Returns the queue size that this ioctl reports as a C int, or 0 on a system that lacks the ioctl."""
        try:
            return int.from_bytes(fcntl.ioctl(self._descriptor, request, bytes(4)), sys.byteorder)
        except OSError:
            return 0


# --- Connections

OLDEST_POSTGRESQL: Final = 14
"""The first version with `idle_session_timeout` and `client_connection_check_interval`."""

SILENCE_S: Final = 10
"""A blocking statement is given up when no byte has moved for so long. TCP does not notice a database that freezes."""

SETTINGS: Final = {
    # Only the log (`Tables.connect_log`) and `Pacer` wait for a standby. They replicate all earlier commits too.
    "synchronous_commit": "local",
    # A writer that has waited for another one looks at the row again, and does not fail.
    "default_transaction_isolation": "read committed",
    # We enforce timeouts ourselves.
    "statement_timeout": "0",
    # But a backend that waits for a lock misses our disconnection, so each retry would leak a backend.
    "lock_timeout": f"{SILENCE_S // 2}s",
    # Each server reads several times a second: one that stalls, or whose host is gone, soon stops being a member.
    "idle_session_timeout": "30s",
    # The log's statements have one good plan, which must not depend on how short the log was when it was made.
    "enable_seqscan": "off",
    "jit": "off",
    # `PostgresLink` must see warnings, and treats every notice that it receives as a failure.
    "client_min_messages": "warning",
}
"""Set on each connection, overriding those of the role and the database."""

TRANSACTION_TIMEOUT_SINCE: Final = 17
"""The first version with `transaction_timeout`, which also limits a single statement. Earlier ones refuse to set it."""

POOLER_PROBES: Final = 32
"""The number of statements that test a proxy. Each costs a round trip, and halves a busy pooler's chance to pass."""

UPLOAD_TIMEOUT: Final = "15min"
"""The `idle_session_timeout` before a large statement: a session counts as idle until all of it has arrived."""


class DatabaseConnection(psycopg.Connection[TupleRow]):
    """A connection on which nothing blocks for ever: see `SILENCE_S`."""

    fell_silent: Callable[[], None]
    """Called when the connection is given up for its silence. `DatabaseDialer` sets it."""
    application_name: str
    """Identifies this process among the database's connections. `DatabaseDialer` sets it."""
    group = ""
    """The id of the group that was last seen on this connection. Writes are conditional on it."""
    abandoned: threading.Event | None = None
    """When another thread sets this event, the statement in progress fails and the connection is closed."""
    _extra_s = 0

    def execute_slow(self, statement: str, extra_s: int) -> None:
        """Executes a statement during which the database may be silent for `extra_s` longer than usual."""
        self._extra_s = extra_s
        try:
            self.execute(statement)
        finally:
            self._extra_s = 0

    def execute_for_group(self, statement: str, **values: object) -> psycopg.Cursor[TupleRow]:
        """Executes a statement with these named parameters, and with the attribute `group` as `%(group)s`."""
        return self.execute(statement, {**values, "group": self.group})

    def wait[T](self, gen: PQGen[T], *arguments: Any, **options: Any) -> T:
        """Adds the timeout to all of psycopg's waits, which resume `gen` several times a second even if idle."""
        try:
            return super().wait(self._with_timeout(gen), *arguments, **options)
        except TimeoutError:
            self.close()
            self.fell_silent()
            raise psycopg.OperationalError(f"it has not answered within {SILENCE_S + self._extra_s} s") from None

    def _with_timeout[T](self, gen: PQGen[T]) -> PQGen[T]:
        """Like `yield from gen`, but raises TimeoutError when no byte has moved for `SILENCE_S`."""
        try:
            awaited = next(gen)
            silence = Silence(self.pgconn.socket, time.monotonic())
            while True:
                ready = yield awaited
                if self.abandoned is not None and self.abandoned.is_set():
                    self.close()
                    raise psycopg.OperationalError("the statement was abandoned")
                if not ready and silence.seconds(time.monotonic()) >= SILENCE_S + self._extra_s:
                    raise TimeoutError
                awaited = gen.send(ready)
                if ready:
                    silence.since_s = time.monotonic()
        except StopIteration as end:
            result: T = end.value
            return result


def reason(error: Exception) -> str:
    """The error's message as one line. libpq's messages often have several."""
    return " ".join(str(error).split())


def first_row(connection: DatabaseConnection, statement: str) -> TupleRow:
    """Executes the statement, and returns the first row of its result; an empty row if there is none."""
    return connection.execute(statement).fetchone() or ()


@contextlib.contextmanager
def closing_on_error(connection: DatabaseConnection) -> Iterator[None]:
    """Closes the connection if the block raises."""
    try:
        yield
    except BaseException:
        connection.close()
        raise


def _address_of(parameters: ConnectionParameters) -> str:
    return " ".join(f"{key}={parameters[key]}" for key in ADDRESS_KEYS if parameters.get(key))


def _is_local(host: str) -> bool:
    """Whether the host is a Unix socket or a loopback address. Without a host, libpq uses its default socket."""
    return not host or host.startswith(("/", "@")) or Address(host, port=0).is_local


def _require_local(attempts: list[ConnectionParameters]) -> None:
    """Refuses all addresses if one is remote, so that a standby's is not refused only at the failover."""
    for attempt in attempts:
        if not _is_local(attempt.get("hostaddr") or attempt.get("host", "")):
            raise FatalError(
                ExitCode.REFUSED,
                f"the database at {attempt.get('host') or attempt['hostaddr']} is on another host, and anyone on the"
                " network could read and change all items: add sslmode=verify-full and sslrootcert=FILE to"
                " --database, as in postgresql://USER@HOST/DATABASE?sslmode=verify-full&sslrootcert=FILE, or"
                " sslmode=disable if you trust the network",
            )


class DatabaseDialer:
    """Opens connections with our settings, and refuses a database that is unsuitable.

    Args:
        url: a libpq connection string.
        config: the file that has `url`, from which each connection takes the current password.

    Raises:
        FatalError: the connection string is invalid.

    """

    def __init__(self, url: str, config: Path | None = None) -> None:
        self.application_name = f"dthreading-server {secrets.token_hex(8)}"
        """Identifies this process among the database's connections."""
        self._parameters = connection_parameters(url)
        self._has_sslmode = has_sslmode(self._parameters)
        self._login = Login(url, config)
        self.schema: str | None = None
        """The only schema on the search path of new connections; None leaves the path as it is."""
        self.name = ""
        """The name of the database that answered last, for messages."""
        self.is_exposed = False
        """Whether that database is remote and its certificate is not verified."""
        self._gateways: set[tuple[str, int]] = set()  # (host, port) of the proxies that were found not to be poolers
        self._failed_at: dict[str, float] = {}  # when each address last failed or fell silent
        use_system_certificates()

    def connect(self) -> DatabaseConnection:
        """Returns a new connection to a primary. The address that has failed most recently is tried last.

        Raises:
            psycopg.Error: no address leads to a database that can be written to.
            FatalError: the database is too old, is behind a pooler, or is remote while no `sslmode` is chosen.

        """
        attempts = split_by_address(self._login.applied_to(self._parameters))
        if not self._has_sslmode:
            _require_local(attempts)
        attempts.sort(key=lambda attempt: self._failed_at.get(_address_of(attempt), 0.0))
        failures = []
        for attempt in attempts:
            try:
                return self._connect_to(attempt)
            except psycopg.Error as error:
                self._record_failure(attempt)
                if len(attempts) == 1:
                    raise
                failures.append(f"{_address_of(attempt)}: {reason(error)}")
        raise psycopg.OperationalError("; ".join(failures))

    def _connect_to(self, parameters: ConnectionParameters) -> DatabaseConnection:
        connection = self._open(parameters)
        with closing_on_error(connection):
            # A pooler accepts logins by itself, so only a statement shows what is behind it.
            if connection.execute("SHOW transaction_read_only").fetchone() != ("off",):
                raise psycopg.OperationalError("the session is read-only, as on a standby")
            self._record_destination(connection.info)
            if connection.info.server_version < OLDEST_POSTGRESQL * 10_000:  # 14.2 is given as 140002
                raise FatalError(ExitCode.REFUSED, f"{self.name} is older than PostgreSQL {OLDEST_POSTGRESQL}")
            if self._detect_pooler(connection, parameters):
                message = (
                    f"{self.name} is a pooler, which shares its connections among clients: connect to the database"
                    " directly"
                )
                raise FatalError(ExitCode.REFUSED, message)
            settings = "".join(f"SET {name} = '{value}';" for name, value in SETTINGS.items())
            if connection.info.server_version >= TRANSACTION_TIMEOUT_SINCE * 10_000:
                settings += "SET transaction_timeout = '0';"
            # Given at login, the name could be changed by a session pooler, and would stay in a transaction pool.
            settings += f"SET application_name = '{self.application_name}';"
            if self.schema is not None:
                settings += f"SET search_path = {sql.Identifier(self.schema).as_string(connection)}"
            connection.execute(settings)
        return connection

    def forget_gateways(self) -> None:
        """Makes the next connection test its proxy again, which may have restarted as a transaction pooler."""
        self._gateways.clear()

    def _record_destination(self, info: psycopg.ConnectionInfo) -> None:
        """Sets `name` and `is_exposed` for the database that a new connection has reached."""
        schema = "" if self.schema in {None, "public"} else f" (schema {self.schema})"
        self.name = f"{info.dbname} at {info.host}:{info.port}{schema}"
        is_local = _is_local(info.hostaddr or info.host)
        self.is_exposed = not is_local and info.get_parameters().get("sslmode") != "verify-full"

    def _record_failure(self, parameters: ConnectionParameters) -> None:
        self._failed_at[_address_of(parameters)] = time.monotonic()

    def _open(self, parameters: ConnectionParameters) -> DatabaseConnection:
        connection = DatabaseConnection.connect(autocommit=True, prepare_threshold=None, **parameters)
        connection.application_name = self.application_name
        connection.fell_silent = partial(self._record_failure, parameters)
        return connection

    def _detect_pooler(self, connection: DatabaseConnection, parameters: ConnectionParameters) -> bool:
        """Returns whether a pooler shares backends among several connections.

        A backend pid that differs from the one announced at login shows a proxy. A mere gateway is acceptable: behind
        it, each connection keeps a backend of its own. Telling them apart takes a second connection, so a gateway is
        remembered. The test changes no setting, since that would stay in the pool.
        """
        statement = "SELECT pg_backend_pid()"
        info = connection.info
        host = (info.host, info.port)
        backend = first_row(connection, statement)
        if backend == (info.backend_pid,):
            return False
        if first_row(connection, statement) != backend:
            return True
        if host in self._gateways:
            return False
        with self._open(parameters) as other:
            others_backend = first_row(other, statement)
            if others_backend == backend:
                return True
            # A pooler picks a backend regardless of who asks. Its other clients can make those picks match any fixed
            # order of our two connections, so the order is random.
            for _ in range(POOLER_PROBES):
                asked, expected = secrets.choice([(connection, backend), (other, others_backend)])
                if first_row(asked, statement) != expected:
                    return True
        self._gateways.add(host)
        return False
