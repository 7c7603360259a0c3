# SPDX-License-Identifier: Apache-2.0
"""What this process proves to replicas who it is with: its certificates, or the secret that the settings name."""

from __future__ import annotations

import errno
import time
from typing import TYPE_CHECKING, Final

from dthreading.connection.notifier import logger
from dthreading.errors import GroupUnreachable, NotAuthenticated
from dthreading.wire.identity import Certificates
from dthreading.wire.keys import default_secret_path, load_keys

if TYPE_CHECKING:
    import os

    from dthreading.config import Settings
    from dthreading.wire.identity import Identity
    from dthreading.wire.keys import Key

__all__ = ["read_identity", "read_key", "read_spare", "wants_certificate"]

PASSING: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})
"""What says nothing against the file: there were too many open ones, or no memory."""

_announced: Final[dict[tuple[str, float], object]] = {}
"""By grant and day."""


def read_identity(settings: Settings) -> Identity:
    """What proves who we are: certificates, or what `read_key` reads."""
    if settings.certificates:
        return settings.certificates
    key = read_key(settings.secret)
    if key.grant:
        _announce_end(key.grant)
    return key


def _announce_end(text: str) -> None:
    """Once a day at most, while it is near."""
    from dthreading.wire.grants import Grant  # noqa: PLC0415 - whoever has read a grant has loaded it

    now_s = time.time()
    if notice := Grant.parse(text).notice(now_s):
        mark = object()  # of threads that ask side by side, one says it
        if _announced.setdefault((text, now_s // 86400), mark) is mark:
            logger.warning("%s", notice)


def read_spare(settings: Settings) -> Key | None:
    """What to prove on a Unix socket if that is another user's. Our own replicas ask for nothing, so it may be None."""
    if settings.embedded:
        return None
    try:
        key = read_key(settings.secret)
    except (NotAuthenticated, GroupUnreachable):
        return None
    return None if key.grant else key  # whoever has a grant encrypts, and nothing is encrypted there


def wants_certificate(identity: Identity) -> bool:
    """Whether it has to see a certificate, and so encrypts on this machine, too."""
    return isinstance(identity, Certificates) or bool(identity.grant)


def read_key(path: str | os.PathLike[str] | None) -> Key:
    """What to dial the group with, from the file that the settings name or from the default one.

    Raises:
        NotAuthenticated: it cannot be read, or is no secret.
        GroupUnreachable: this process or machine is out of what it takes to read a file, which may pass.

    """
    try:
        path = path or default_secret_path()
    except RuntimeError as error:
        raise NotAuthenticated(f"the group's secret file: {error}; DTHREADING_SECRET_FILE names one") from None
    try:
        return load_keys(path).first
    except NotAuthenticated:
        raise  # an OSError, too: a PermissionError
    except OSError as error:
        if error.errno in PASSING:
            raise GroupUnreachable(f"the group's secret file {path} cannot be read now ({error.strerror})") from None
        raise NotAuthenticated(
            f"the group's secret file {path} cannot be read ({error.strerror}): dthreading-server makes it on its first"
            " start, and other hosts need a copy; DTHREADING_SECRET_FILE names another one"
        ) from None
