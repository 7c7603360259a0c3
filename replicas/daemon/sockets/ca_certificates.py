# SPDX-License-Identifier: Apache-2.0
"""Certificates from an authority: this replica's own, and the file of names that gives others their rights.

The file of names has a line for each name or pattern:

    name=orders-*.example.org role=client namespace=orders*
    name=replica-*.example.org role=peer

The first line that matches a certificate's common name counts. A certificate that matches none is refused.
"""

from __future__ import annotations

import datetime as dt
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import unquote

from dthreading._system.text import text_of
from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.handshake import Binding
from dthreading.wire.auth.rights import ROLES, Rights, covers

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable

    from dthreading.wire.auth.keys import Certificates

__all__ = ["CertificateFiles", "NamesFile"]


class NamesFile(NamedTuple):
    """The parsed file of names."""

    lines: tuple[tuple[str, Rights], ...]

    @classmethod
    def parse(cls, text: str, path: str) -> NamesFile:
        """Parses the file's text; `path` is for messages.

        Raises:
            NotAuthenticated: with the invalid line.

        """
        lines = []
        for number, line in enumerate(text.splitlines(), 1):
            words = line.partition("#")[0].split()
            if not words:
                continue
            fields: dict[str, list[str]] = {"name": [], "role": [], "namespace": []}
            for word in words:
                name, equals, value = word.partition("=")
                if not equals or name not in fields:
                    raise NotAuthenticated(f"{path}, line {number}: {word!r} is none of name=, role= and namespace=")
                fields[name].append(unquote(value))
            if len(fields["name"]) != 1 or len(fields["role"]) != 1 or fields["role"][0] not in ROLES:
                raise NotAuthenticated(f"{path}, line {number}: write name=..., and role= client, operator or peer")
            lines.append((fields["name"][0], Rights(fields["role"][0], tuple(fields["namespace"]))))
        return cls(tuple(lines))

    def rights(self, name: str) -> Rights:
        """What the owner of that certificate may do."""
        whose = f"the certificate of {name!r}"
        for pattern, rights in self.lines:
            if covers(pattern, name):
                return rights._replace(whose=whose)
        return Rights("", (), whose)


class CertificateFiles:
    """The loaded contents of the files.

    Args:
        certificates: the files.
        names: the file of names.
        choose: see `server_context`.

    Raises:
        NotAuthenticated: one of them cannot be used; the message says which and why.

    """

    def __init__(
        self, certificates: Certificates, names: Path, choose: Callable[[str | None], ssl.SSLContext | None]
    ) -> None:
        from dthreading.wire.auth.tls_channel import certified_context  # noqa: PLC0415 - `ssl` takes long

        try:
            text = text_of(names.read_bytes())
        except OSError as error:
            raise NotAuthenticated(f"the file of names {names} cannot be read: {error}") from None
        except ValueError as error:
            raise NotAuthenticated(f"the file of names {names} {error}") from None
        self.names = NamesFile.parse(text, str(names))
        self.context = certified_context(certificates, choose)
        shown, self.ends_s = _read_certificate(Path(certificates.certificate))
        self.binding = Binding.to_certificate(shown)


def _read_certificate(path: Path) -> tuple[bytes, float]:
    """The certificate as DER, and its expiry as Unix time."""
    from cryptography import x509  # noqa: PLC0415 - not every server has certificates
    from cryptography.hazmat.primitives.serialization import Encoding  # noqa: PLC0415

    certificate = x509.load_pem_x509_certificate(path.read_bytes())
    ends, begins = certificate.not_valid_after_utc, certificate.not_valid_before_utc
    now = dt.datetime.now(dt.UTC)
    if not begins <= now < ends:
        when = (
            f"ended on {ends:%Y-%m-%d}"
            if now >= ends
            else f"begins on {begins:%Y-%m-%d %H:%M} UTC: is the clock right?"
        )
        raise NotAuthenticated(f"the certificate {path} {when}")
    return certificate.public_bytes(Encoding.DER), ends.timestamp()
