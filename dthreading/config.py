# SPDX-License-Identifier: Apache-2.0
"""Where the group is, and every other setting of the client: the only place of their names, defaults and reasons.

`configure(...)` wins over the environment, the environment over the defaults. What `configure` was told is put into
the environment of this process as well, so that its children, made by any start method or by `subprocess`, are bound
to the same group, also when `configure()` stands under `if __name__ == "__main__"`: the environment is what every kind
of child inherits before its first line runs.
"""

import os
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from dthreading import child_processes, setting_parsers
from dthreading.errors import WrongGroup
from dthreading.wire.identity import Certificates
from dthreading.wire.limits import SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN
from dthreading.wire.text import absolute

__all__ = [
    "SETTINGS",
    "Lost",
    "OnLost",
    "Setting",
    "Settings",
    "bind",
    "configure",
    "current",
    "is_configured",
    "is_on",
    "unbind",
]


class Lost(NamedTuple):
    """What an `on_lost` callable is told."""

    session: int
    why: str


OnLost: TypeAlias = Callable[[Lost], object] | str | None

SERVERS_VARIABLE: Final = "DTHREADING_SERVERS"
NAMING_VARIABLE: Final = "DTHREADING_NAMING"
KEEP_VARIABLE: Final = "DTHREADING_KEEP_LOCKS"


ON_LOST_WORDS: Final = ("interrupt", "exit")


class Setting(NamedTuple):
    """One row of the table: of the documentation, and of the code below."""

    name: str
    """As an argument of `configure`; "" where only the environment has it."""
    variable: str
    """In the environment; "" where only `configure` has it."""
    kind: str
    default: str
    reason: str


SETTINGS: Final = (
    Setting(
        "servers", SERVERS_VARIABLE, "host:port,... or unix:/path or a DNS name", "the embedded local group",
        "The replicas. A name without a port is looked up as SRV records.",
    ),
    Setting(
        "nameservers", "DTHREADING_NAMESERVERS", "address or address:port,...", "the system's",
        "DNS servers to ask.",
    ),
    Setting(
        "namespace", "DTHREADING_NAMESPACE", "text", '"" with servers; the project or file without',
        "The scope in which names are shared.",
    ),
    Setting(
        "lease", "DTHREADING_LEASE", "seconds", "10",
        "How long a silent client keeps what it holds.",
    ),
    Setting(
        "patience", "DTHREADING_PATIENCE", "seconds", "2",
        "How far a timed acquire overruns while the group is silent.",
    ),
    Setting(
        "secret", "DTHREADING_SECRET_FILE", "path", "~/.config/dthreading/secret",
        "The group's secret, or a grant.",
    ),
    Setting(
        "tls_cert", "DTHREADING_TLS_CERT", "path", "none",
        "A client certificate (PEM), in place of the secret.",
    ),
    Setting(
        "tls_key", "DTHREADING_TLS_KEY", "path", "in the certificate's file",
        "Its key (PEM).",
    ),
    Setting(
        "tls_ca", "DTHREADING_TLS_CA", "path", "the system's",
        "The authority for the replicas' certificates (PEM).",
    ),
    Setting(
        "on_lost", "", 'a callable, "interrupt" or "exit"', "only log it",
        "What to do when the session is lost, or a release is refused after it returned.",
    ),
    Setting(
        "on_deadlock", "DTHREADING_ON_DEADLOCK", "warn or raise", "warn",
        "Whether a deadlock's youngest call raises `Deadlock`.",
    ),
    Setting(
        "", NAMING_VARIABLE, "auto, warn or strict", "warn with servers, auto without",
        "Whether making a private object is silent, warns or raises.",
    ),
    Setting(
        "", "DTHREADING_REDELIVER", "0 or 1", "0",
        "The default of `redeliver=`.",
    ),
    Setting(
        "", KEEP_VARIABLE, "0 or 1", "1",
        "Whether a process keeps a busy lock that no other uses.",
    ),
)  # fmt: skip


LEASE_S: Final = 10.0
PATIENCE_S: Final = 2.0


class Settings(NamedTuple):
    """All of them, checked."""

    servers: tuple[str, ...]
    """Empty: the embedded local group."""
    nameservers: tuple[tuple[str, int], ...] = ()
    """Empty: those of the system."""
    namespace: str = ""
    lease: float = LEASE_S
    patience: float = PATIENCE_S
    secret: str | os.PathLike[str] | None = None
    """None: the default path."""
    certificates: Certificates | None = None
    """In place of the secret."""
    on_lost: OnLost = None
    on_deadlock: str = "warn"
    keep_locks: bool = True

    @property
    def embedded(self) -> bool:
        """Whether the group is the local one that the first process starts."""
        return not self.servers

    @property
    def by_project(self) -> bool:
        """Whether each object lives where `projects` says, since nothing was configured."""
        return not self.servers and not self.namespace

    @property
    def group(self) -> tuple[Any, ...]:
        """What must not change once the process has talked to its group."""
        return (self.servers, self.namespace, self.secret, self.certificates)


_given: dict[str, Any] = {}
"""What `configure` was told, by the names of its arguments."""
_bound: Settings | None = None
"""What the process's client was made with; None before the first use."""


def configure(
    *,
    servers: str | list[str] | tuple[str, ...] | None = None,
    nameservers: str | list[str] | tuple[str, ...] | None = None,
    namespace: str | None = None,
    lease: float | None = None,
    patience: float | None = None,
    secret: str | os.PathLike[str] | None = None,
    tls_cert: str | os.PathLike[str] | None = None,
    tls_key: str | os.PathLike[str] | None = None,
    tls_ca: str | os.PathLike[str] | None = None,
    on_lost: OnLost = None,
    on_deadlock: str | None = None,
) -> None:
    """Says where the group is, before the first lock is used. What is left out stays as it is.

    Args:
        servers: "host:port,host:port", a list of those, "unix:/path", or a DNS name for the whole group.
        nameservers: "address:port,address", or a list of those: who is asked for their names, before the system.
        namespace: names are shared within it only.
        lease: seconds after which the group gives away what a silent client held.
        patience: seconds that a timed acquire waits beyond its timeout when nobody answers.
        secret: the path of the file with the group's secret.
        tls_cert: the path of a certificate, in place of a secret.
        tls_key: the path of its key, if that is in a file of its own.
        tls_ca: the path of the authority's certificate that replicas have to show one of.
        on_lost: called with `Lost(session, why)` in a thread of its own; or "interrupt" (KeyboardInterrupt in the main
            thread), or "exit" (ends the process at once, with status 70).
        on_deadlock: "warn" in the log; or "raise" `Deadlock` as well, in the call that has joined one last.

    Raises:
        TypeError: a namespace that is no text.
        ValueError: a value that can't be used; the sentence says which and why.
        WrongGroup: the process is bound to another group already.

    """
    told = {
        "servers": _listed(servers),
        "nameservers": _listed(nameservers),
        "namespace": str.__str__(namespace) if isinstance(namespace, str) else namespace,  # an Enum's value, not name
        "lease": lease,
        "patience": patience,
        "secret": None if secret is None else os.fspath(secret),
        "tls_cert": None if tls_cert is None else os.fspath(tls_cert),
        "tls_key": None if tls_key is None else os.fspath(tls_key),
        "tls_ca": None if tls_ca is None else os.fspath(tls_ca),
        "on_lost": on_lost,
        "on_deadlock": on_deadlock,
    }
    given = {**_given, **{name: value for name, value in told.items() if value is not None}}
    settings = _read(given, os.environ)
    if _bound is not None and settings.group != _bound.group:
        raise WrongGroup(
            "configure() came after the first use, and this process is bound to another group or namespace by now: call"
            " it before any lock or queue is used"
        )
    _given.update(given)
    for setting in SETTINGS:
        if setting.variable and told.get(setting.name) is not None:
            os.environ[setting.variable] = str(told[setting.name])
    if _bound is not None:
        _bind(settings)
    child_processes.tell()


def _listed(value: str | list[str] | tuple[str, ...] | None) -> str | None:
    return value if value is None else ",".join([value] if isinstance(value, str) else value)


def current() -> Settings:
    """The settings as they stand: those the process is bound to, or would be."""
    return _bound if _bound is not None else _read(_given, os.environ)


def bind() -> Settings:
    """The settings, at the first use. From now on they cannot name another group."""
    return _bound if _bound is not None else _bind(_read(_given, os.environ))


def unbind() -> None:
    """Forgets the group and what `configure` was told: for tests, after the client was closed."""
    global _bound  # noqa: PLW0603 - the process has one group
    _bound = None
    for setting in SETTINGS:
        if _given.pop(setting.name, None) is not None:
            os.environ.pop(setting.variable, None)


def is_configured() -> bool:
    """Whether servers were named at all, so that names are meant to be shared. Asked by constructors: reads nothing."""
    return not _bound.embedded if _bound is not None else "servers" in _given or SERVERS_VARIABLE in os.environ


def is_on(variable: str, *, default: bool) -> bool:
    """What a switch of the environment says."""
    value = os.environ.get(variable, "")
    if value not in {"", "0", "1"}:
        raise ValueError(f"{variable} must be 0 or 1, not {value!r}")
    return value == "1" if value else default


def says_nothing() -> bool:
    """Whether unnamed objects are made without a warning: neither servers nor a mode of naming are configured."""
    # Every constructor asks. A miss in `os.environ` raises two exceptions internally; its `_data` is a plain dict.
    variables = getattr(os.environ, "_data", {})
    if _NAMING in variables:
        return False
    return not (_bound.servers if _bound is not None else "servers" in _given or _SERVERS in variables)


_NAMING, _SERVERS = NAMING_VARIABLE.encode(), SERVERS_VARIABLE.encode()


def _bind(settings: Settings) -> Settings:
    global _bound  # noqa: PLW0603 - the process has one group
    _bound = settings
    child_processes.tell()
    return settings


def _read(given: dict[str, Any], environment: Any) -> Settings:
    values = {
        setting.name: (setting.name, given[setting.name])
        if setting.name in given
        else (setting.variable, environment.get(setting.variable))
        for setting in SETTINGS
        if setting.name
    }
    settings = Settings(
        servers=setting_parsers.servers(*values["servers"]),
        nameservers=setting_parsers.nameservers(*values["nameservers"]),
        namespace=setting_parsers.namespace(*values["namespace"]),
        lease=setting_parsers.seconds(*values["lease"], LEASE_S),
        patience=setting_parsers.seconds(*values["patience"], PATIENCE_S),
        certificates=setting_parsers.certificates(*(values[name][1] for name in ("tls_cert", "tls_key", "tls_ca"))),
        on_lost=_on_lost(values["on_lost"][1]),
        on_deadlock=_on_deadlock(*values["on_deadlock"]),
        keep_locks=is_on(KEEP_VARIABLE, default=True),
    )
    if not SESSION_TTL_MS_MIN <= settings.lease * 1000 <= SESSION_TTL_MS_MAX:
        shortest, longest = SESSION_TTL_MS_MIN / 1000, SESSION_TTL_MS_MAX / 1000
        raise ValueError(
            f"{values['lease'][0]} {settings.lease:g}: a lease is from {shortest:g} to {longest:g} seconds"
        )
    secret = values["secret"][1]
    return settings._replace(secret=absolute(secret)) if secret else settings


def _on_lost(value: OnLost) -> OnLost:
    if value is not None and not callable(value) and value not in ON_LOST_WORDS:
        raise ValueError(f'on_lost {value!r} is neither a callable nor "interrupt" nor "exit"')
    return value


def _on_deadlock(source: str, value: str | None) -> str:
    if value not in (None, "warn", "raise"):
        raise ValueError(f'{source} {value!r} is neither "warn" nor "raise"')
    return value or "warn"
