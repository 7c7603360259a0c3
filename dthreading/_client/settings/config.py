# SPDX-License-Identifier: Apache-2.0
"""The client's settings: `configure`, the environment variables, and the defaults.

`configure(...)` overrides the environment, and the environment overrides the defaults. The arguments of `configure` are
also written to the environment, which every kind of child process inherits before its first line runs. So children use
the same group, even if `configure()` is called under `if __name__ == "__main__"`.
"""

import os
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from dthreading._client.settings import child_processes, setting_parsers
from dthreading._system.text import absolute
from dthreading.errors import WrongGroup
from dthreading.wire.auth.keys import Certificates
from dthreading.wire.limits import SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN

__all__ = [
    "VARIABLES",
    "Lost",
    "OnLost",
    "Settings",
    "bind",
    "configure",
    "current",
    "is_configured",
    "is_on",
    "unbind",
]


class Lost(NamedTuple):
    """The argument of an `on_lost` callable."""

    session: int
    why: str


OnLost: TypeAlias = Callable[[Lost], object] | str | None

SERVERS_VARIABLE: Final = "DTHREADING_SERVERS"
NAMING_VARIABLE: Final = "DTHREADING_NAMING"
REDELIVER_VARIABLE: Final = "DTHREADING_REDELIVER"
KEEP_VARIABLE: Final = "DTHREADING_KEEP_LOCKS"

VARIABLES: Final = {
    "servers": SERVERS_VARIABLE,
    "nameservers": "DTHREADING_NAMESERVERS",
    "namespace": "DTHREADING_NAMESPACE",
    "lease": "DTHREADING_LEASE",
    "patience": "DTHREADING_PATIENCE",
    "secret": "DTHREADING_SECRET_FILE",
    "tls_cert": "DTHREADING_TLS_CERT",
    "tls_key": "DTHREADING_TLS_KEY",
    "tls_ca": "DTHREADING_TLS_CA",
    "on_deadlock": "DTHREADING_ON_DEADLOCK",
}
"""The environment variable of each argument of `configure` that has one."""

LEASE_S: Final = 10.0
PATIENCE_S: Final = 2.0


class Settings(NamedTuple):
    """All settings, parsed and checked."""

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
"""The arguments of all calls of `configure` so far."""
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
    """Sets where the group is, and other options. Call it before the first lock is used. Omitted settings stay.

    Args:
        servers: "host:port,host:port", a list of those, "unix:/path", or a DNS name for the whole group.
        nameservers: "address:port,address", or a list of those: the DNS servers to ask before the system's.
        namespace: names are shared within it only.
        lease: seconds after which the group gives away what a silent client held.
        patience: seconds that a timed acquire waits beyond its timeout when nobody answers.
        secret: the path of the file with the group's secret.
        tls_cert: the path of a certificate, in place of a secret.
        tls_key: the path of its key, if that is in a file of its own.
        tls_ca: the path of the authority's certificate that must have signed the replicas' certificates.
        on_lost: called with `Lost(session, why)` in a thread of its own; or "interrupt" (KeyboardInterrupt in the main
            thread), or "exit" (ends the process at once, with status 70).
        on_deadlock: "warn" in the log; or "raise" `Deadlock` as well, in the call that completes the cycle.

    Raises:
        TypeError: the namespace is not a string.
        ValueError: a value is invalid; the message says which and why.
        WrongGroup: the process is bound to another group already.

    """
    arguments = {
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
    new = {name: value for name, value in arguments.items() if value is not None}
    settings = _read(_given | new)
    if _bound is not None and settings.group != _bound.group:
        raise WrongGroup(
            "configure() came after the first use, and this process is bound to another group or namespace by now: call"
            " it before any lock or queue is used"
        )
    _given.update(new)
    os.environ.update({VARIABLES[name]: str(value) for name, value in new.items() if name in VARIABLES})
    if _bound is not None:
        _bind(settings)
    child_processes.install()


def _listed(value: str | list[str] | tuple[str, ...] | None) -> str | None:
    return value if value is None else ",".join([value] if isinstance(value, str) else value)


def current() -> Settings:
    """The settings that the process is bound to, or would be if it were used now."""
    return _bound if _bound is not None else _read(_given)


def bind() -> Settings:
    """Returns the settings, and binds the process to their group: from now on `configure` cannot name another."""
    return _bound if _bound is not None else _bind(_read(_given))


def unbind() -> None:
    """Forgets the group and the arguments of `configure`: for tests, after the client was closed."""
    global _bound  # noqa: PLW0603 - the process has one group
    _bound = None
    for name in _given.keys() & VARIABLES.keys():
        os.environ.pop(VARIABLES[name], None)
    _given.clear()


def is_configured() -> bool:
    """Whether servers are configured. Parses nothing, since constructors call it."""
    return not _bound.embedded if _bound is not None else "servers" in _given or SERVERS_VARIABLE in os.environ


def is_on(variable: str, *, default: bool) -> bool:
    """Reads an environment variable that is 0 or 1."""
    value = os.environ.get(variable, "")
    if value not in {"", "0", "1"}:
        raise ValueError(f"{variable} must be 0 or 1, not {value!r}")
    return value == "1" if value else default


def is_naming_silent() -> bool:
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
    child_processes.install()
    return settings


def _read(given: dict[str, Any]) -> Settings:
    # Each value comes with the name of its source, for error messages.
    values = {name: (variable, os.environ.get(variable)) for name, variable in VARIABLES.items()}
    values |= {name: (name, value) for name, value in given.items()}
    settings = Settings(
        servers=setting_parsers.servers(*values["servers"]),
        nameservers=setting_parsers.nameservers(*values["nameservers"]),
        namespace=setting_parsers.namespace(*values["namespace"]),
        lease=setting_parsers.seconds(*values["lease"], LEASE_S),
        patience=setting_parsers.seconds(*values["patience"], PATIENCE_S),
        certificates=setting_parsers.certificates(*(values[name][1] for name in ("tls_cert", "tls_key", "tls_ca"))),
        on_lost=_on_lost(given.get("on_lost")),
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
    if value is not None and not callable(value) and value not in ("interrupt", "exit"):
        raise ValueError(f'on_lost {value!r} is neither a callable nor "interrupt" nor "exit"')
    return value


def _on_deadlock(source: str, value: str | None) -> str:
    if value not in (None, "warn", "raise"):
        raise ValueError(f'{source} {value!r} is neither "warn" nor "raise"')
    return value or "warn"
