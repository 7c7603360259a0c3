# SPDX-License-Identifier: Apache-2.0
"""What a replica proves, shows and accepts: the keys in its secret file, the certificates that are made of them, and
one that somebody else has issued.

The files are the only truth. They are read again when they have changed, and as long as they cannot be used, what they
held before is in force.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from dthreading.errors import NotAuthenticated
from dthreading.wire.auth import Binding
from dthreading.wire.certificates import NEEDED, make_certificate
from dthreading.wire.keys import Keys, default_secret_path, load_keys, make_keys
from replicas.daemon.log_output import log
from replicas.daemon.memory_files import as_file
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.sockets.ca_certificates import CertificateFiles

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable

    from dthreading.wire.identity import Certificates, Identity
    from dthreading.wire.keys import Key
    from dthreading.wire.rights import Rights
    from dthreading.wire.tls_channel import Channel
    from replicas.daemon.settings.options import Options

__all__ = ["Credentials", "Unencrypted", "credentials"]


class Unencrypted(Exception):
    """Nothing can be encrypted here; the text says what is missing."""


class Credentials:
    """See above.

    Args:
        keys: of the group; None where only a Unix socket is listened on.
        path: of the file that they are from; None: they are from none.
        issued: the files of a certificate that somebody else has issued, and of the names in others'.
        takes_old: whether the handshake of version 0.1.0 is good enough on this machine.

    Raises:
        NotAuthenticated: the issued certificate cannot be used.

    """

    def __init__(
        self,
        keys: Keys | None,
        path: Path | None = None,
        *,
        issued: tuple[Certificates, Path] | None = None,
        takes_old: bool = True,
    ) -> None:
        self.keys = keys
        self.takes_old = takes_old
        self._path = path
        self._files = issued
        self._issued = None if issued is None else CertificateFiles(*issued, self._choose)
        self._seen = self._look()
        self._said = ""
        self._shown: dict[str, tuple[ssl.SSLContext, Binding]] = {}
        """By the group that a connector asks for, the certificate that it is shown."""

    def identities(self, address: Address) -> list[Identity | None]:
        """What to dial that address with, in turns: while a group moves from one sort to the other, some replicas have
        only one of them.
        """
        if address.path or self.keys is None:
            return [self.keys.first if self.keys is not None and self.keys.all else None]
        return [*self.keys.all[:1], *([] if self._files is None else [self._files[0]])]

    # --- the files

    def renewed(self) -> str:
        """What has changed, if the files hold something else than before; that is in force from now on."""
        seen = self._look()
        if seen == self._seen or self.keys is None:
            return ""
        try:
            keys = self.keys if self._path is None else _secrets_alone(load_keys(self._path), self._path)
            issued = None if self._files is None else CertificateFiles(*self._files, self._choose)
        except (OSError, NotAuthenticated) as error:  # it may be in the middle of being copied
            if str(error) != self._said:
                self._said = str(error)
                log.warning("a changed file is not used, and what it held before still is: %s", error)
            return ""
        news = _secrets_news(keys) if seen[0] != self._seen[0] else "the files of certificates have changed"
        self._seen, self._said = seen, ""
        self.keys, self._issued = keys, issued
        if self._shown:
            self._shown = {key.group: self._shown.get(key.group) or _certified(key, self._choose) for key in keys.all}
        return news

    def _look(self) -> list[tuple[int, int, int] | None]:
        """What changes with the files."""
        paths = [self._path]
        if self._files is not None:
            certificates, names = self._files
            paths += [names, *(Path(path) for path in certificates if path)]
        return [None if path is None else _stamp(path) for path in paths]

    @property
    def ends_s(self) -> float:
        """When the certificate ends that was issued, in seconds since 1970; one that is made of a secret never does."""
        return float("inf") if self._issued is None else self._issued.ends_s

    # --- encrypted connections

    def accept(self) -> Channel:
        """The end of one that came.

        Raises:
            Unencrypted: there can be none.

        """
        from dthreading.wire.tls_channel import Channel  # noqa: PLC0415 - `ssl` takes long, and a lone machine needs none

        self.prepare()
        if self._issued is not None:
            return Channel(self._issued.context)
        if self.keys is None or not self.keys.all:
            raise Unencrypted("this replica has no secret to make a certificate of")
        return Channel(self._shown[self.keys.first.group][0])

    def shown(self, channel: Channel) -> Binding:
        """How an accepted connection is bound: by what was shown there."""
        if self._issued is not None and channel.context is self._issued.context:
            return self._issued.binding._replace(certified=bool(channel.other))
        return next(binding for context, binding in self._shown.values() if context is channel.context)

    def rights(self, name: str) -> Rights | None:
        """What the owner of the certificate with that common name may do; None: nobody has shown one."""
        return None if self._issued is None or not name else self._issued.names.rights(name)

    def prepare(self) -> None:
        """Make the certificates, unless they are there.

        Raises:
            Unencrypted: it cannot be.

        """
        if self._shown or self.keys is None or not self.keys.all:
            return
        try:
            self._shown = {key.group: _certified(key, self._choose) for key in self.keys.all}
        except ImportError:
            raise Unencrypted(NEEDED) from None

    def _choose(self, name: str | None) -> ssl.SSLContext | None:
        """A connector says whose certificate it wants to see; None: the usual one will do."""
        found = self._shown.get(name or "")
        return None if found is None else found[0]


def _secrets_news(keys: Keys) -> str:
    groups = ", ".join(key.group for key in keys.all)
    revoked = f"; revoked is {', '.join(sorted(keys.revoked))}" if keys.revoked else ""
    return f"the secret file has changed: accepted are the secrets {groups}, and the first is dialed with{revoked}"


def _stamp(path: Path) -> tuple[int, int, int] | None:
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns


def _certified(key: Key, choose: Callable[[str | None], ssl.SSLContext | None]) -> tuple[ssl.SSLContext, Binding]:
    from dthreading.wire.tls_channel import server_context  # noqa: PLC0415 - as above

    certificate, pem = make_certificate(key.secret, key.group)
    with as_file(pem) as path:  # `ssl` takes nothing else
        return server_context(path, choose), Binding.to_certificate(certificate)


def credentials(options: Options) -> Credentials:
    """What guards the port. A Unix socket in a folder of our own needs nothing; one that we were handed may be open to
    other users, who prove that they know the secret, if there is one.

    Raises:
        BadOptions: the file cannot be used, or nothing can be encrypted though others are to connect.

    """
    if options.listen.path and options.listen_fd is None:
        return Credentials(None)
    if options.listen.path and options.secret_file is None:
        try:
            path = Path(default_secret_path())
            return Credentials(make_keys(path), path, takes_old=not options.refuse_old)
        except (RuntimeError, OSError, NotAuthenticated) as error:  # a service may have no home
            log.info("only this replica's own user is let in, since there is no secret (--secret-file): %s", error)
            return Credentials(Keys(()))
    issued = None if options.certificates is None else (options.certificates, options.names_file)
    takes_old = not options.refuse_old
    if issued is not None and options.secret_file is None:
        return _usable(lambda: Credentials(Keys(()), issued=issued, takes_old=takes_old))
    try:
        path = options.secret_file or Path(default_secret_path())
    except RuntimeError:
        raise BadOptions("this user has no home directory: name the secret's place with --secret-file") from None
    found = _usable(lambda: Credentials(_keys(options, path), path, issued=issued, takes_old=takes_old))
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
        return _secrets_alone(load_keys(path) if shared else make_keys(path), path)
    except NotAuthenticated:
        raise  # an OSError, too: a PermissionError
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


def _secrets_alone(keys: Keys, path: Path) -> Keys:
    if any(key.grant for key in keys.all):
        raise NotAuthenticated(f"{path} holds a grant, which is for clients: a replica needs the group's secret itself")
    return keys
