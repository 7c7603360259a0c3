# SPDX-License-Identifier: Apache-2.0
"""Supplies the client's credentials for an address: its certificates, or the secret that the settings name.

A secret file has either the group's own secret or a *grant*, which gives limited rights and may expire. The file is
read again for each connection, so that an operator can replace the secret while the program runs.
"""

import errno
import os
import socket
import time
from typing import Final, NamedTuple

from dthreading._client.discovery import embedded
from dthreading._client.discovery.resolve import Endpoint
from dthreading._client.process.logger import logger, warn_once
from dthreading._client.settings import config
from dthreading._client.settings.config import Settings
from dthreading._system.files import why_inaccessible
from dthreading._system.platforms import IS_LINUX
from dthreading.errors import GroupUnreachable, NotAuthenticated
from dthreading.wire import sockets
from dthreading.wire.auth.grants import Grant
from dthreading.wire.auth.keys import (
    Identity,
    Key,
    Keys,
    default_secret_path,
    joined_secrets_text,
    keep_former_if_joined,
    load_keys,
)
from dthreading.wire.auth.tls_channel import LastLoaded

TRANSIENT_ERRNOS: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})
"""The errors of reading the secret that may pass, since they come from a lack of descriptors or memory."""

DAY_S: Final = 24 * 60 * 60

_warned: Final[dict[tuple[str, float], object]] = {}
"""The warnings of expiry that were already logged, by grant and day."""

_last_keys: Final = LastLoaded[Keys]()


class Destination(NamedTuple):
    """An endpoint to dial, and the credentials to present there."""

    endpoint: Endpoint
    identity: Identity | None


def with_credentials(settings: Settings, endpoint: Endpoint) -> Destination:
    """Returns the endpoint to dial, and the credentials for it. Certificates and grants need TLS, even on loopback."""
    if not endpoint.is_tcp:
        if not IS_LINUX and (settings.embedded or embedded.is_at(endpoint.name)):
            return _through_port_file(endpoint)
        if not hasattr(socket, "AF_UNIX"):
            raise GroupUnreachable(
                f"{endpoint.name} cannot be reached: this system has no Unix sockets. Name host:port"
            )
        return Destination(endpoint, _key_for_unix(settings))
    if settings.certificates:
        return Destination(endpoint._replace(forces_tls=True), settings.certificates)
    key = _usable_keys(settings.secret).for_dialing
    if not key.grant:
        return Destination(endpoint, key)
    _warn_of_expiry(key.grant)
    return Destination(endpoint._replace(forces_tls=True), key)


def _through_port_file(endpoint: Endpoint) -> Destination:
    """Returns the endpoint and the secret of the embedded group outside Linux, where it listens on loopback TCP.

    There the path of its socket leads to a file with the port. Raises OSError if no replica runs.
    """
    path = str(endpoint.address)
    address = sockets.HOST, sockets.read_port(path)
    key = load_keys(sockets.secret_path(path)).first
    return Destination(endpoint._replace(family=socket.AF_INET, address=address), key)


def _warn_of_expiry(grant: str) -> None:
    """Warns that the grant expires soon, once a day at most."""
    now_s = time.time()
    if notice := Grant.parse(grant).notice(now_s):
        # `setdefault` is atomic, so only one of several concurrent threads finds its own mark, and logs the warning.
        mark = object()
        if _warned.setdefault((grant, now_s // DAY_S), mark) is mark:
            logger.warning("%s", notice)


def _key_for_unix(settings: Settings) -> Key | None:
    """Returns the key to offer on a Unix socket, or None.

    Only a replica of another user asks for a key there, so a missing secret file is not an error.
    """
    if settings.embedded:
        return None
    try:
        key = _usable_keys(settings.secret).for_dialing
    except NotAuthenticated, GroupUnreachable:
        return None
    if key.grant:  # it needs TLS, which Unix sockets do not use
        return None
    return key


def read_key(path: str | os.PathLike[str] | None) -> Key:
    """Reads the secret from `path`, or from the default file.

    If the file has become unusable, the result is the key that this process last read there.

    Raises:
        NotAuthenticated: this process has never been able to read a secret from the file.
        GroupUnreachable: descriptors or memory have run out, which may be temporary.

    """
    return _usable_keys(path).first


def _usable_keys(path: str | os.PathLike[str] | None) -> Keys:
    """Like `read_key`, but returns all keys."""
    try:
        path = path or config.cached_path(default_secret_path)
    except RuntimeError as error:  # this user has no home
        raise NotAuthenticated(f"the group's secret file: {error}; DTHREADING_SECRET_FILE names one") from None
    file = os.fspath(path)
    return _last_keys.load(file, lambda: _read_keys(file), warn_once)


def _read_keys(path: str) -> Keys:
    """Reads the file as it is now. Raises NotAuthenticated or GroupUnreachable in place of any other OSError."""
    try:
        keys = load_keys(path)
    except NotAuthenticated:
        raise  # it is a PermissionError, and so an OSError too
    except OSError as error:
        if error.errno == errno.EACCES:
            why = why_inaccessible(error)
            raise NotAuthenticated(
                f"the group's secret file {path} cannot be read: {why}. DTHREADING_SECRET_FILE names another file"
            ) from None
        if error.errno in TRANSIENT_ERRNOS:
            raise GroupUnreachable(f"the group's secret file {path} cannot be read now ({error.strerror})") from None
        raise NotAuthenticated(
            f"the group's secret file {path} cannot be read ({error.strerror}): dthreading-server makes it on its first"
            " start, and other hosts need a copy; DTHREADING_SECRET_FILE names another one"
        ) from None
    with_former = keep_former_if_joined(keys, _last_keys.get(path) or keys)
    if with_former != keys:
        warn_once(joined_secrets_text(path))
    return with_former
