# SPDX-License-Identifier: Apache-2.0
"""The client's settings: `configure`, the environment variables, `client.toml`, and the defaults.

Each of these overrides those after it. The arguments of `configure` are also written to the environment, which every
kind of child process inherits before its first line runs. So children use the same group, even if `configure()` is
called under `if __name__ == "__main__"`.
"""

import os
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from dthreading._client.settings import child_processes, client_file, environment_check, setting_parsers
from dthreading._client.settings.client_file import RawSetting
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
    "fixed",
    "is_configured",
    "naming_mode",
    "parse",
    "redelivers",
    "unbind",
    "values",
]


class Lost(NamedTuple):
    """The argument of an `on_lost` callable."""

    session: int
    why: str


OnLost: TypeAlias = Callable[[Lost], object] | str | None

SERVERS_VARIABLE: Final = "DTHREADING_SERVERS"
NAMING_VARIABLE: Final = "DTHREADING_NAMING"
REDELIVER_VARIABLE: Final = "DTHREADING_REDELIVER"

_ALL_VARIABLES: Final = {name: f"DTHREADING_{key.upper().replace('-', '_')}" for name, key in client_file.KEYS.items()}

VARIABLES: Final = {
    name: one for name, one in _ALL_VARIABLES.items() if name not in {"naming", "redeliver", "keep_locks"}
}
"""The environment variable of each argument of `configure` that has one."""

NAMING_MODES: Final = ("auto", "warn", "strict")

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
_written: dict[str, RawSetting] | None = None
"""The settings of the files, for constructors; None until they are first read."""
_fixed: Final[dict[tuple[object, int], str]] = {}
"""The results of `fixed`, by function and user."""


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

    The arguments override the `DTHREADING_*` variables, which override `client.toml` (see `dthreading use`).

    Args:
        servers: "host:port,host:port", a list of those, "unix:/path", or a DNS name for the whole group.
        nameservers: "address:port,address", or a list of those: the DNS servers to ask instead of the system's.
        namespace: the scope of names. The same name in two namespaces means two objects.
        lease: the seconds for which this process keeps its locks when the group hears nothing from it.
        patience: the seconds by which an acquire may overrun its timeout while the group does not answer.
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
        "secret": _path(secret),
        "tls_cert": _path(tls_cert),
        "tls_key": _path(tls_key),
        "tls_ca": _path(tls_ca),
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


def _path(given: str | os.PathLike[str] | None) -> str | None:
    """The path of an existing file is made absolute, for a process or child that changes its working directory."""
    path = None if given is None else os.fspath(given)
    return absolute(path) if path and os.path.exists(path) else path  # noqa: PTH110 - pathlib is slow to import


def _listed(value: str | list[str] | tuple[str, ...] | None) -> str | None:
    return value if value is None else ",".join([value] if isinstance(value, str) else value)


def current() -> Settings:
    """The settings that the process is bound to, or would be if it were used now."""
    return _bound if _bound is not None else _read(_given)


def bind() -> Settings:
    """Returns the settings, and binds the process to their group: from now on `configure` cannot name another."""
    return _bound if _bound is not None else _bind(_read(_given))


def fixed(find: Callable[[], str]) -> str:
    """A path that `find` derives from the environment. Once the process is bound it stays the same, for its forked
    children too, unless they become another user.
    """
    if _bound is None:
        return find()
    key = find, os.getuid() if hasattr(os, "getuid") else 0
    return _fixed.get(key) or _fixed.setdefault(key, find())


def unbind() -> None:
    """Forgets the group and the arguments of `configure`: for tests, after the client was closed."""
    global _bound, _written  # noqa: PLW0603 - the process has one group
    _bound = _written = None
    _fixed.clear()
    for name in _given.keys() & VARIABLES.keys():
        os.environ.pop(VARIABLES[name], None)
    _given.clear()


def is_configured() -> bool:
    """Whether servers are configured. Does not parse them, since constructors call it."""
    if _bound is not None:
        return not _bound.embedded
    return "servers" in _given or SERVERS_VARIABLE in os.environ or "servers" in _cached_files()


def naming_mode() -> str:
    """What the first use of a private object does: "auto" nothing, "warn" or "strict".

    Raises:
        ValueError: the setting is invalid.

    """
    if (text := os.environ.get(NAMING_VARIABLE, "")) in NAMING_MODES:  # constructors ask, so this case is kept short
        return text
    default = "warn" if is_configured() else "auto"
    return setting_parsers.choice(*_for_constructor("naming", NAMING_VARIABLE), NAMING_MODES, default)


def redelivers() -> bool:
    """The default of `redeliver=`.

    Raises:
        ValueError: the setting is invalid.

    """
    return setting_parsers.flag(*_for_constructor("redeliver", REDELIVER_VARIABLE), default=False)


def is_naming_silent() -> bool:
    """Whether unnamed objects are made without a warning: neither servers nor a mode of naming are configured."""
    # Every constructor asks. A miss in `os.environ` raises two exceptions internally; its `_data` is a plain dict.
    variables = getattr(os.environ, "_data", {})
    written = _written if _written is not None else _cached_files()
    if _NAMING in variables or "naming" in written:
        return False
    if _bound is not None:
        return not _bound.servers
    return not ("servers" in _given or _SERVERS in variables or "servers" in written)


_NAMING, _SERVERS = NAMING_VARIABLE.encode(), SERVERS_VARIABLE.encode()


def _for_constructor(name: str, variable: str) -> tuple[str, str | None]:
    """The source and text of a setting that is read for each object."""
    text = os.environ.get(variable)
    return (variable, text) if text is not None else _cached_files().get(name, (variable, None))


def _cached_files() -> dict[str, RawSetting]:
    """The settings of the files, as they were last read. Their errors are raised at the first use of the group."""
    global _written  # noqa: PLW0603 - a cache for the process
    written = _written
    if written is None:
        try:
            written = _merged(list(_read_files(_given).values()))
        except ValueError:
            written = {}
        _written = written
    return written


def _read_files(given: dict[str, Any]) -> dict[str, dict[str, RawSetting]]:
    return client_file.read_all(has_servers="servers" in given or SERVERS_VARIABLE in os.environ)


def _bind(settings: Settings) -> Settings:
    global _bound  # noqa: PLW0603 - the process has one group
    _bound = settings
    child_processes.install()
    return settings


def values() -> dict[str, RawSetting]:
    """Each setting with its source, before it is parsed.

    Raises:
        ValueError: a `client.toml` is invalid.

    """
    return _values(_given)


def _values(given: dict[str, Any]) -> dict[str, RawSetting]:
    global _written  # noqa: PLW0603 - a cache for the process
    environment_check.warn_of_mistakes({*_ALL_VARIABLES.values(), client_file.FILE_VARIABLE})
    files = list(_read_files(given).values())
    _written = _merged(files)
    variables = {name: RawSetting(variable, os.environ.get(variable)) for name, variable in _ALL_VARIABLES.items()}
    explicit = {name: value for name, value in variables.items() if value.given is not None}
    explicit |= {name: RawSetting(name, value) for name, value in given.items()}
    return variables | _merged([explicit, *files])


def _merged(sources: list[dict[str, RawSetting]]) -> dict[str, RawSetting]:
    """Each setting from the first source that has it. Credentials override those that cannot go with them."""
    merged: dict[str, RawSetting] = {}
    for source in sources:
        present = {name for name, value in merged.items() if value.given}
        overridden = {"tls_key"} if "tls_cert" in present else set()
        if "secret" in present and "tls_cert" not in present:
            overridden = {"tls_cert", "tls_key", "tls_ca"}
        merged = {name: value for name, value in source.items() if name not in overridden} | merged
    return merged


def _read(given: dict[str, Any]) -> Settings:
    return parse(_values(given))._replace(on_lost=_on_lost(given.get("on_lost")))


def parse(values: dict[str, RawSetting]) -> Settings:
    """The settings that these values make.

    Raises:
        TypeError: the namespace is not a string.
        ValueError: a value is invalid.

    """
    paths = {name: setting_parsers.path(*values[name]) for name in client_file.PATHS}
    settings = Settings(
        servers=setting_parsers.servers(*values["servers"]),
        nameservers=setting_parsers.nameservers(*values["nameservers"]),
        namespace=setting_parsers.namespace(*values["namespace"]),
        lease=setting_parsers.seconds(*values["lease"], LEASE_S),
        patience=setting_parsers.seconds(*values["patience"], PATIENCE_S),
        secret=paths["secret"] or None,
        certificates=setting_parsers.certificates(paths["tls_cert"], paths["tls_key"], paths["tls_ca"]),
        on_deadlock=setting_parsers.choice(*values["on_deadlock"], ("warn", "raise"), "warn"),
        keep_locks=setting_parsers.flag(*values["keep_locks"], default=True),
    )
    if not SESSION_TTL_MS_MIN <= settings.lease * 1000 <= SESSION_TTL_MS_MAX:
        shortest, longest = SESSION_TTL_MS_MIN / 1000, SESSION_TTL_MS_MAX / 1000
        raise ValueError(
            f"{values['lease'].source} {settings.lease:g}: a lease is from {shortest:g} to {longest:g} seconds"
        )
    return settings


def _on_lost(value: OnLost) -> OnLost:
    if isinstance(value, str):
        value = value.lower()
    if value is not None and not callable(value) and value not in ("interrupt", "exit"):
        raise ValueError(f'on_lost {value!r} is neither a callable nor "interrupt" nor "exit"')
    return value
