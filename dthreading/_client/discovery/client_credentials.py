# SPDX-License-Identifier: Apache-2.0
"""The client's credentials: its certificates, or the secret that the settings name."""

from __future__ import annotations

import errno
import time
from typing import TYPE_CHECKING, Final

from dthreading._client.process.logger import logger
from dthreading._client.settings import config
from dthreading.errors import GroupUnreachable, NotAuthenticated
from dthreading.wire.auth.keys import default_secret_path, load_keys

if TYPE_CHECKING:
    import os

    from dthreading._client.discovery.resolve import Endpoint
    from dthreading._client.settings.config import Settings
    from dthreading.wire.auth.keys import Identity, Key

__all__ = ["read_key", "with_credentials"]

TRANSIENT: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})
"""Transient errors, which say nothing about the file."""

_warned: Final[dict[tuple[str, float], object]] = {}
"""Expiry warnings already logged, by grant and day."""


def with_credentials(settings: Settings, endpoint: Endpoint) -> tuple[Endpoint, Identity | None]:
    """The endpoint to dial, and the credentials for it. Certificates and grants need TLS, even on loopback."""
    if not endpoint.guarded:
        return endpoint, _key_for_unix(settings)
    if settings.certificates:
        return endpoint._replace(sealed=True), settings.certificates
    key = read_key(settings.secret)
    if not key.grant:
        return endpoint, key
    _warn_of_expiry(key.grant)
    return endpoint._replace(sealed=True), key


def _warn_of_expiry(text: str) -> None:
    """Warns that the grant expires soon, once a day at most."""
    from dthreading.wire.auth.grants import Grant  # noqa: PLC0415 - reading the grant has already imported it

    now_s = time.time()
    if notice := Grant.parse(text).notice(now_s):
        mark = object()  # only one of several concurrent threads logs it
        if _warned.setdefault((text, now_s // 86400), mark) is mark:
            logger.warning("%s", notice)


def _key_for_unix(settings: Settings) -> Key | None:
    """The key for a Unix socket, in case it is another user's. Our own replicas ask for none, so it may be missing."""
    if settings.embedded:
        return None
    try:
        key = read_key(settings.secret)
    except (NotAuthenticated, GroupUnreachable):
        return None
    return None if key.grant else key  # a grant needs TLS, which Unix sockets do not use


def read_key(path: str | os.PathLike[str] | None) -> Key:
    """Reads the secret from `path`, or from the default file.

    Raises:
        NotAuthenticated: the file cannot be read, or holds no secret.
        GroupUnreachable: descriptors or memory have run out, which may be temporary.

    """
    try:
        path = path or config.fixed(default_secret_path)
    except RuntimeError as error:
        raise NotAuthenticated(f"the group's secret file: {error}; DTHREADING_SECRET_FILE names one") from None
    try:
        return load_keys(path).first
    except NotAuthenticated:
        raise  # it is a PermissionError, and so an OSError too
    except OSError as error:
        if error.errno in TRANSIENT:
            raise GroupUnreachable(f"the group's secret file {path} cannot be read now ({error.strerror})") from None
        raise NotAuthenticated(
            f"the group's secret file {path} cannot be read ({error.strerror}): dthreading-server makes it on its first"
            " start, and other hosts need a copy; DTHREADING_SECRET_FILE names another one"
        ) from None
