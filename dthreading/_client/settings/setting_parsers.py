# SPDX-License-Identifier: Apache-2.0
"""Parses and checks the value of each client setting. `name` is the argument or variable, for error messages."""

from __future__ import annotations

import os
from typing import Any

from dthreading._system.spellings import NOT_A_PATH, addresses_of, expanded, flag_of, is_secret, seconds_of, unquoted
from dthreading._system.start_directory import located
from dthreading._system.text import absolute, is_numeric, suggested_unix_address
from dthreading.wire.auth.keys import Certificates
from dthreading.wire.limits import NAME_BYTES_MAX

__all__ = ["certificates", "choice", "flag", "nameservers", "namespace", "path", "seconds", "servers"]


def flag(name: str, value: str | None, *, default: bool) -> bool:
    if value is None or not unquoted(value):
        return default
    try:
        return flag_of(value)
    except ValueError:
        raise ValueError(f"{name} must be 0 or 1, not {value!r}; true, false, yes, no, on and off work too") from None


def choice(name: str, value: object, choices: tuple[str, ...], default: str) -> str:
    if value is None:
        return default
    word = (unquoted(value).lower() or default) if isinstance(value, str) else ""
    if word not in choices:
        raise ValueError(f"{name} must be one of {', '.join(choices)}, not {value!r}")
    return word


def path(name: str, value: str | None) -> str:
    """The absolute path; "" if none is set."""
    if not value:
        return ""
    if is_secret(value):
        raise ValueError(f"{name} {NOT_A_PATH}")
    try:
        found = expanded(value)
    except ValueError as error:
        raise ValueError(f"{name} {value!r} {error}") from None
    # Servers up to 0.2.0 took "~" for a folder's name, and made their secret in it.
    is_literal = found != value and os.path.lexists(value) and not os.path.lexists(found)
    return absolute(value if is_literal else located(found)) if found else ""


def certificates(certificate: str, key: str, authority: str) -> Certificates | None:
    if not certificate:
        if key or authority:
            raise ValueError("tls_key and tls_ca go with tls_cert, the certificate that shows who this program is")
        return None
    return Certificates(certificate, key, authority)


def servers(name: str, value: str | None) -> tuple[str, ...]:
    if value is None:
        return ()
    if not unquoted(value):
        # Probably expanded from an unset variable. Falling back to the embedded group would silently share nothing.
        raise ValueError(f"{name} is set and empty: name the servers, or leave it out for the embedded local group")
    servers = tuple(addresses_of(value))
    for server in servers:
        if meant := suggested_unix_address(server):
            raise ValueError(f"{name} {value!r}: {server!r} is a path: write {meant}")
        if not server or (not server.startswith("unix:/") and not _is_name(server) and not _is_address(server)):
            raise ValueError(f"{name} {value!r}: {server!r} is not host:port, unix:/path or a DNS name")
        if server.replace(".", "").isdecimal():
            raise ValueError(f"{name} {value!r}: {server!r} has no port: write {server}:7450, or where it listens")
        if _is_name(server) and not _has_dnspython():
            raise ValueError(
                f"{name} {value!r}: the DNS name {server!r} needs dnspython: pip install dnspython, or give host:port"
            )
    return servers


def nameservers(name: str, value: str | None) -> tuple[tuple[str, int], ...]:
    found = []
    for part in addresses_of(value) if value and unquoted(value) else ():
        host, port = part, "53"
        if part.startswith("[") or part.count(":") == 1:
            host, _, port = part.rpartition(":") if not part.endswith("]") else (part, "", port)
        bare = host.removeprefix("[").removesuffix("]")
        if not is_numeric(bare) or not _is_address(f"[{bare}]:{port}"):
            raise ValueError(
                f"{name} {value!r}: {part!r} is not the address of a name server, as 10.0.0.1 or 10.0.0.1:53"
            )
        found.append((bare, int(port)))
    return tuple(found)


def _has_dnspython() -> bool:
    """Checked up front, since retrying cannot cure a missing package."""
    import importlib.util  # noqa: PLC0415 - a millisecond that only a DNS name is worth

    return importlib.util.find_spec("dns") is not None


def _is_name(text: str) -> bool:
    """Whether it may be a DNS name without a port."""
    return ":" not in text and len(text.split()) == 1


def _is_address(text: str) -> bool:
    host, _, port = text.rpartition(":")
    bare = host[1:-1] if host.startswith("[") and host.endswith("]") else host  # IPv6 is in brackets
    if not bare or (bare is host and set(host) & set(":; /[]")):
        return False
    return port.isascii() and port.isdecimal() and 0 < int(port) < 65536


def namespace(name: str, value: str | None) -> str:
    if value is None:
        return ""
    if not isinstance(value, str):
        raise TypeError(f"{name} must be a str, not {type(value).__name__}")
    if len(value.encode()) > NAME_BYTES_MAX:
        raise ValueError(f"{name} is longer than NAME_BYTES_MAX = {NAME_BYTES_MAX} bytes")
    return value


def seconds(name: str, value: Any, default: float) -> float:
    if value is None or (isinstance(value, str) and not unquoted(value)):
        return default
    try:
        seconds = seconds_of(value) if isinstance(value, str) else float(value)
    except (TypeError, ValueError):
        seconds = -1.0
    if not 0 <= seconds < float("inf"):
        raise ValueError(f"{name} {value!r} is not a number of seconds")
    return seconds
