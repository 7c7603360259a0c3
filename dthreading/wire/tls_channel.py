# SPDX-License-Identifier: Apache-2.0
"""One end of a TLS connection without its socket: whoever owns that carries the encrypted bytes. The only place of
`ssl`, which takes longer to import than all else that a client needs; so this is imported for the first encrypted
connection.

No certificate is trusted here: `auth` decides what it proves.
"""

from __future__ import annotations

import ssl
from functools import cache
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from dthreading.errors import NotAuthenticated, ProtocolError
from dthreading.wire.auth import Binding
from dthreading.wire.identity import Certificates, Identity

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["Channel", "certified_context", "client_context", "dial", "server_context"]

Choice: TypeAlias = "Callable[[str | None], ssl.SSLContext | None]"

RECORD_BYTES: Final = 16384
"""What is decrypted at once: the most that a record has. A larger buffer would only cost."""


def client_context() -> ssl.SSLContext:
    """The context for a connector that authenticates the server by the secret, not by its certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def dial(identity: Identity | None, host: str) -> Channel:
    """Our end of a connection that we dialed.

    Args:
        identity: what proves who we are. With a key, the certificate that is shown is not looked at here.
        host: the name or address that was dialed, which a certificate has to name.

    Raises:
        NotAuthenticated: the files of certificates cannot be used.

    """
    if not isinstance(identity, Certificates):
        return Channel(_keyed(), host if identity is None else identity.group)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    _believe(context, identity.authority)
    _load(context, identity)
    return Channel(context, host)


_keyed: Final = cache(client_context)


def _load(context: ssl.SSLContext, certificates: Certificates) -> None:
    try:
        context.load_cert_chain(_there(certificates.certificate) or "", _there(certificates.key))
    except ssl.SSLError as error:
        raise NotAuthenticated(
            f"the certificate {certificates.certificate} and its key do not fit, or are none: {_reason(error)}"
        ) from None


def _believe(context: ssl.SSLContext, authority: str) -> None:
    try:
        if authority:
            context.load_verify_locations(_there(authority))
        else:
            context.load_default_certs()
    except ssl.SSLError as error:
        raise NotAuthenticated(f"{authority} holds no certificate of an authority: {_reason(error)}") from None


def _there(path: str) -> str | None:
    """The path, if there is one."""
    if not path:
        return None
    try:
        with open(path, "rb"):  # noqa: PTH123 - `ssl` would not say which of its files it is
            return path
    except OSError as error:
        raise NotAuthenticated(f"{path} cannot be read: {error.strerror}") from None


def server_context(certificate: str, choose: Choice) -> ssl.SSLContext:
    """For an acceptor whose connectors know a secret.

    Args:
        certificate: the file with what it shows, and the key.
        choose: is told the name that a connector asks for, and may give another context for it.

    """
    context = _accepting(choose)
    context.load_cert_chain(certificate)
    return context


def certified_context(certificates: Certificates, choose: Choice) -> ssl.SSLContext:
    """For an acceptor that shows a certificate which was issued, and looks at its connectors', if they have any.

    Raises:
        NotAuthenticated: the files cannot be used.

    """
    context = _accepting(choose)
    _load(context, certificates)
    _believe(context, certificates.authority)
    context.verify_mode = ssl.CERT_OPTIONAL
    return context


def _accepting(choose: Choice) -> ssl.SSLContext:
    def asked(connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, _: ssl.SSLContext) -> None:
        connection.context = choose(name) or connection.context

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.num_tickets = 0  # or an idle connection would begin with bytes that mean nothing to us
    context.sni_callback = asked
    return context


class Channel:
    """See above. One thread at a time may use it.

    Args:
        context: of this end.
        name: that a connector asks for; None for an acceptor.

    """

    def __init__(self, context: ssl.SSLContext, name: str | None = None) -> None:
        self._came = ssl.MemoryBIO()
        self._leaves = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._came, self._leaves, server_side=name is None, server_hostname=name)
        self._read: Any = self._tls.read
        self.established = False
        """Whether the handshake is over."""
        self.ended = False
        """Whether the other end has said that nothing more will come."""
        self.distrusted = False
        """Whether it ended because one side does not believe the other's certificate."""

    def decrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        """Takes what came from the socket (b"" to begin with); `leaving` may have an answer to it.

        Raises:
            ProtocolError: the other end speaks no TLS, or another one.

        """
        came = self._came
        came.write(data)
        try:
            if not self.established:
                self._tls.do_handshake()
                self.established = True
            if not came.pending:
                return b""
            plain: bytes = self._read(RECORD_BYTES)
            if came.pending:
                return self._read_on(plain)
        except ssl.SSLWantReadError:
            return b""
        except ssl.SSLError as error:
            raise self._broken(error) from None
        self.ended = not plain
        return plain

    def decrypt_in_place(self, buffer: memoryview, size: int) -> int | bytes:
        """`decrypt` of the first `size` bytes of `buffer`, once the handshake is over. What one record says takes their
        place, as nearly always, and this is its length. What several say is returned.
        """
        came = self._came
        came.write(buffer[:size])
        try:
            count: int = self._read(RECORD_BYTES, buffer)
            if came.pending:
                return self._read_on(bytes(buffer[:count]))
        except ssl.SSLWantReadError:
            return 0
        except ssl.SSLError as error:
            raise self._broken(error) from None
        self.ended = not count
        return count

    def _read_on(self, plain: bytes) -> bytes:
        """There is more than one record."""
        pieces, came, read = [plain], self._came, self._read
        try:
            while pieces[-1] and came.pending:
                pieces.append(read(RECORD_BYTES))
        except ssl.SSLWantReadError:
            pass  # the beginning of a record, which will go on
        else:
            self.ended = not pieces[-1]
        return b"".join(pieces)

    def _broken(self, error: ssl.SSLError) -> ProtocolError:
        if isinstance(error, ssl.SSLCertVerificationError):
            self.distrusted = True
            return ProtocolError(f"its certificate is not believed: {error.verify_message}")
        self.distrusted = "ALERT" in (error.reason or "")  # which a server sends after our end of the handshake
        who = "it does not believe our certificate" if self.distrusted else "no TLS connection"
        return ProtocolError(f"{who}: {_reason(error)}")

    def encrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        """What is to be sent for `data`, after all that was `leaving`."""
        self._tls.write(data)
        return self._leaves.read()

    def leaving(self) -> bytes:
        """What is to be sent for the handshake."""
        return self._leaves.read()

    @property
    def context(self) -> ssl.SSLContext:
        """The one that was chosen for the name that was asked for."""
        return self._tls.context

    @property
    def binding(self) -> Binding:
        """How a connection that we dialed is bound."""
        certificate = self._tls.getpeercert(binary_form=True) or b""
        return Binding.to_certificate(certificate, certified=self._tls.context.verify_mode is ssl.CERT_REQUIRED)

    @property
    def other(self) -> str:
        """The common name in the certificate that a connector has shown; "": none, or an authority of no matter."""
        subject: Any = (self._tls.getpeercert() or {}).get("subject", ())
        names = [value for part in subject for name, value in part if name == "commonName"]
        return str(names[0]) if names else ""


def _reason(error: ssl.SSLError) -> str:
    return (error.reason or str(error)).lower().replace("_", " ")
