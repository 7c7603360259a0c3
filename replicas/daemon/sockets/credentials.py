# SPDX-License-Identifier: Apache-2.0
"""A replica's credentials: the keys in its secret file, the certificates derived from them, and one from an authority.

The files are read again when they change. While a changed file is unusable, its previous contents stay in force,
and the replica reports a problem.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.certificates import NEEDED, make_certificate
from dthreading.wire.auth.handshake import Binding
from dthreading.wire.auth.keys import Keys, default_secret_path, load_keys, make_keys
from replicas.daemon.process.log_output import log
from replicas.daemon.process.memory_files import as_file
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.sockets.ca_certificates import CertificateFiles

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable

    from dthreading.wire.auth.keys import Certificates, Identity, Key
    from dthreading.wire.auth.rights import Rights
    from dthreading.wire.auth.tls_channel import Channel
    from replicas.daemon.settings.options import Options

__all__ = ["Credentials", "Unencrypted", "credentials"]


class Unencrypted(Exception):
    """TLS is not available; the text says what is missing."""


class Credentials:
    """What a replica authenticates itself and others with.

    Args:
        keys: the group's secrets; None if only a private Unix socket is listened on.
        path: the file that they were read from, if any.
        issued: the files of a certificate from an authority, and the file of names.

    Raises:
        NotAuthenticated: the issued certificate cannot be used.

    """

    def __init__(
        self, keys: Keys | None, path: Path | None = None, *, issued: tuple[Certificates, Path] | None = None
    ) -> None:
        self.keys = keys
        self._path = path
        self._files = issued
        self._issued = None if issued is None else CertificateFiles(*issued, self._choose)
        self._stamps = self._file_stamps()
        self.error = ""
        """Why the files cannot be used as they are now; "" if they are in force."""
        self._contexts: dict[str, tuple[ssl.SSLContext, Binding]] = {}
        """The certificate of each secret, by the name that a connector asks for (`Key.group`)."""

    def identities(self, address: Address) -> list[Identity | None]:
        """The identities to try in turn at that address: while a group migrates between secrets and certificates, some
        replicas accept only one kind.
        """
        if address.path or self.keys is None:
            return [self.keys.first if self.keys is not None and self.keys.all else None]
        return [*self.keys.all[:1], *([] if self._files is None else [self._files[0]])]

    # --- the files

    def reload(self) -> str:
        """Reads the files again if they have changed. Returns a line for the log; "" if nothing has changed."""
        stamps = self._file_stamps()
        self.error = ""
        if stamps == self._stamps or self.keys is None:
            return ""
        try:
            keys = self.keys if self._path is None else _without_grants(load_keys(self._path), self._path)
            issued = None if self._files is None else CertificateFiles(*self._files, self._choose)
        except (OSError, NotAuthenticated) as error:  # it may be in the middle of being copied
            self.error = f"{error.filename}: {error.strerror}" if error.filename else str(error)
            return ""
        news = (
            _describe_secret_change(keys) if stamps[0] != self._stamps[0] else "the files of certificates have changed"
        )
        self._stamps, self.keys, self._issued = stamps, keys, issued
        if self._contexts:
            self._contexts = {
                key.group: self._contexts.get(key.group) or _context_for(key, self._choose) for key in keys.all
            }
        return news

    def _file_stamps(self) -> list[tuple[int, ...] | None]:
        paths = [self._path]
        if self._files is not None:
            certificates, names = self._files
            paths += [names, *(Path(path) for path in certificates if path)]
        return [None if path is None else _stamp(path) for path in paths]

    @property
    def ends_s(self) -> float:
        """When the issued certificate expires, as Unix time. One that derives from a secret never does."""
        return float("inf") if self._issued is None else self._issued.ends_s

    # --- encrypted connections

    def accept(self) -> Channel:
        """The TLS state for an accepted connection.

        Raises:
            Unencrypted: TLS is not available.

        """
        from dthreading.wire.auth.tls_channel import Channel  # noqa: PLC0415 - `ssl` is slow to import

        self.prepare()
        if self._issued is not None:
            return Channel(self._issued.context)
        if self.keys is None or not self.keys.all:
            raise Unencrypted("this replica has no secret to make a certificate of")
        return Channel(self._contexts[self.keys.first.group][0])

    def shown(self, channel: Channel) -> Binding:
        """The channel binding of an accepted connection: the certificate that we presented on it."""
        if self._issued is not None and channel.context is self._issued.context:
            return self._issued.binding._replace(certified=bool(channel.other))
        return next(binding for context, binding in self._contexts.values() if context is channel.context)

    def rights(self, name: str) -> Rights | None:
        """The rights of the certificate with that common name; None if no certificate was presented."""
        return None if self._issued is None or not name else self._issued.names.rights(name)

    def prepare(self) -> None:
        """Makes the secrets' certificates, unless that is done.

        Raises:
            Unencrypted: `cryptography` is missing.

        """
        if self._contexts or self.keys is None or not self.keys.all:
            return
        try:
            self._contexts = {key.group: _context_for(key, self._choose) for key in self.keys.all}
        except ImportError:
            raise Unencrypted(NEEDED) from None

    def _choose(self, name: str | None) -> ssl.SSLContext | None:
        """The SNI callback: the certificate that a connector asks for; None for the default."""
        found = self._contexts.get(name or "")
        return None if found is None else found[0]


def _describe_secret_change(keys: Keys) -> str:
    groups = ", ".join(key.group for key in keys.all)
    revoked = f"; revoked is {', '.join(sorted(keys.revoked))}" if keys.revoked else ""
    return f"the secret file has changed: accepted are the secrets {groups}, and the first is dialed with{revoked}"


def _stamp(path: Path) -> tuple[int, ...] | None:
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_mode, status.st_uid, status.st_gid


def _context_for(key: Key, choose: Callable[[str | None], ssl.SSLContext | None]) -> tuple[ssl.SSLContext, Binding]:
    from dthreading.wire.auth.tls_channel import server_context  # noqa: PLC0415 - as above

    certificate, pem = make_certificate(key.secret, key.group)
    with as_file(pem) as path:  # `ssl` loads keys only from files
        return server_context(path, choose), Binding.to_certificate(certificate)


def credentials(options: Options) -> Credentials:
    """Loads what the options name. A Unix socket in a private folder needs nothing. An inherited one may be open to
    other users, who then authenticate with the secret, if there is one.

    Raises:
        BadOptions: the file cannot be used, or nothing can be encrypted though others are to connect.

    """
    if options.listen.path and options.listen_fd is None:
        return Credentials(None)
    if options.listen.path and options.secret_file is None:
        try:
            path = Path(default_secret_path())
            return Credentials(make_keys(path), path)
        except (RuntimeError, OSError, NotAuthenticated) as error:  # a service may have no home
            log.info("only this replica's own user is let in, since there is no secret (--secret-file): %s", error)
            return Credentials(Keys(()))
    issued = None if options.certificates is None else (options.certificates, options.names_file)
    if issued is not None and options.secret_file is None:
        return _usable(lambda: Credentials(Keys(()), issued=issued))
    try:
        path = options.secret_file or Path(default_secret_path())
    except RuntimeError:
        raise BadOptions("this user has no home directory: name the secret's place with --secret-file") from None
    found = _usable(lambda: Credentials(_keys(options, path), path, issued=issued))
    if any(not address.is_local for address in (options.address, options.listen, *options.join)):
        try:
            found.prepare()
        except Unencrypted as error:
            raise BadOptions(str(error)) from None
    return found


def _usable(made: Callable[[], Credentials]) -> Credentials:
    try:
        return made()
    except NotAuthenticated as error:
        raise BadOptions(str(error)) from None
    except ImportError:
        raise BadOptions(NEEDED) from None


def _keys(options: Options, path: Path) -> Keys:
    shared = bool(options.join) or (len(options.cluster) > 1 and not options.address.is_local)
    try:
        return _without_grants(load_keys(path) if shared else make_keys(path), path)
    except NotAuthenticated:
        raise  # it is a PermissionError, which the next clause would catch
    except OSError as error:
        if shared and isinstance(error, FileNotFoundError):
            whose = (
                "a replica that joins a group needs the group's own, so copy it there from one of the members"
                if options.join
                else "all replicas of a group share one, so make it on one machine (`dthreading secret`) and copy it"
                " to the others"
            )
            raise BadOptions(f"there is no secret file {path}: {whose} (--secret-file names another place)") from None
        raise BadOptions(f"cannot use the secret file {path}: {error.strerror}") from None


def _without_grants(keys: Keys, path: Path) -> Keys:
    if any(key.grant for key in keys.all):
        raise NotAuthenticated(f"{path} holds a grant, which is for clients: a replica needs the group's secret itself")
    return keys
