# SPDX-License-Identifier: Apache-2.0
"""Decides whether `install` keeps, copies or generates the secret of the group. It writes nothing."""

import secrets
from pathlib import Path

from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.keys import FILE_BYTES_MAX, SECRET_BYTES, read_keys
from replicas.daemon.settings import options
from replicas.daemon.settings.address import BadOptions
from replicas.installing.systemd_service import SECRET

__all__ = ["secret_to_write"]


def secret_to_write(secret_source: str | None, parsed: options.Options, path: Path) -> bytes | None:
    """The text for the secret file at `path`; None if the right one is there already.

    `secret_source` is the file to copy the secret from, if the operator has named one.

    Raises:
        BadOptions: the source is needed but not named, is invalid, or differs from the installed secret.
        OSError: the source or the installed secret cannot be read.

    """
    if secret_source is not None:
        return _copy_of_secret(secret_source, path)
    if path.exists():
        return None
    # Only the first member generates the secret; all members need the same one.
    if parsed.replica != 1:
        whose = parsed.join[0] if parsed.join else f"the first member, {parsed.cluster[0]}"
        raise BadOptions(f"this replica needs the group's secret: give --secret-file a copy of {SECRET} of {whose}")
    return f"{secrets.token_hex(SECRET_BYTES)}\n".encode()


def _copy_of_secret(secret_source: str, path: Path) -> bytes | None:
    """Returns the checked text of `secret_source`; None if the file at `path` has the same secret."""
    with Path(secret_source).open("rb") as file:
        text = file.read(FILE_BYTES_MAX + 1)  # one more, so that `read_keys` notices a file that is too long
    try:
        keys = read_keys(text, secret_source)
        installed = read_keys(path.read_bytes(), str(path)) if path.exists() else None
    except NotAuthenticated as error:
        raise BadOptions(str(error)) from None
    if any(key.grant for key in keys.all):
        raise BadOptions(
            f"{secret_source} holds a grant, which is for clients: a replica needs the group's secret itself"
        )
    if installed is None:
        return text
    if installed != keys:
        raise BadOptions(
            f"{path} holds another secret than {secret_source}: remove it first, if no group needs it any more"
        )
    return None
