# SPDX-License-Identifier: Apache-2.0
"""Chooses and loads the credentials that a replica starts with, according to its options."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from dthreading._system.file_errors import why_inaccessible
from dthreading._system.platforms import IS_LINUX
from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.certificates import NEEDED
from dthreading.wire.auth.keys import Keys, default_secret_path, load_keys, make_keys
from dthreading.wire.sockets import port_file
from replicas.daemon.process.log_output import log
from replicas.daemon.settings.address import BadOptions
from replicas.daemon.settings.options import Options
from replicas.daemon.sockets.credentials import Credentials, IssuedFiles, Unencrypted, refuse_grants

__all__ = ["load_credentials"]

_NO_SECRETS: Final = Keys(())
"""Keys with which no secret is accepted. With None in their place, no secret is required."""


def load_credentials(options: Options) -> Credentials:
    """Loads the credentials that the options name.

    A Unix socket in a private folder needs none. An inherited one may be open to other users, who then authenticate
    with the secret, if there is one.

    Raises:
        BadOptions: the file cannot be used, or nothing can be encrypted though others are to connect.

    """
    socket_path = options.listen.path
    if socket_path:
        if options.embedded and not IS_LINUX:  # loopback TCP stands in for the Unix socket
            return Credentials(load_keys(port_file.secret_path(socket_path)))
        if options.listen_fd is None:
            return Credentials(keys=None)
        if options.secret_file is None:
            return _load_for_inherited_socket()
    return _load_from_files(options)


def _load_for_inherited_socket() -> Credentials:
    """Uses the default secret file if possible. Without it, only this replica's own user can connect."""
    try:
        path = Path(default_secret_path())
        return Credentials(make_keys(path), path)
    except (RuntimeError, OSError, NotAuthenticated) as error:  # a service may have no home
        log.info("only this replica's own user is let in, since there is no secret (--secret-file): %s", error)
        return Credentials(_NO_SECRETS)


def _load_from_files(options: Options) -> Credentials:
    """Loads the secret, the issued certificate, or both if the options name both."""
    issued = None
    if options.certificates is not None:
        issued = IssuedFiles(options.certificates, options.names_file)
        if options.secret_file is None:
            with _as_bad_options():
                return Credentials(_NO_SECRETS, issued=issued)
    try:
        path = options.secret_file or Path(default_secret_path())
    except RuntimeError:
        raise BadOptions("this user has no home directory: name the secret's place with --secret-file") from None
    with _as_bad_options():
        loaded = Credentials(_read_keys(options, path), path, issued=issued)
    if any(not address.is_local for address in (options.address, options.listen, *options.join)):
        try:
            loaded.derive_certificates()  # remote connections need TLS, so fail now if it is unavailable
        except Unencrypted as error:
            raise BadOptions(str(error)) from None
    return loaded


@contextlib.contextmanager
def _as_bad_options() -> Iterator[None]:
    """Turns an unusable file, or the lack of `cryptography`, into BadOptions."""
    try:
        yield
    except NotAuthenticated as error:
        raise BadOptions(str(error)) from None
    except ImportError:
        raise BadOptions(NEEDED) from None


def _read_keys(options: Options, path: Path) -> Keys:
    """Reads the secret file. It is created if missing, unless it must match that of other replicas."""
    spans_hosts = len(options.cluster) > 1 and not options.address.is_local
    must_exist = bool(options.join) or spans_hosts
    try:
        keys = load_keys(path) if must_exist else make_keys(path)
    except NotAuthenticated:
        raise  # it is a PermissionError, which the next clause would catch
    except OSError as error:
        if must_exist and isinstance(error, FileNotFoundError):
            advice = _missing_secret_advice(options)
            raise BadOptions(f"there is no secret file {path}: {advice} (--secret-file names another place)") from None
        raise BadOptions(f"cannot use the secret file {path}: {why_inaccessible(error)}") from None
    return refuse_grants(keys, path)


def _missing_secret_advice(options: Options) -> str:
    if options.join:
        return "a replica that joins a group needs the group's own, so copy it there from one of the members"
    return (
        "all replicas of a group share one, so make it on one machine (`dthreading secret`) and copy it to the others"
    )
