# SPDX-License-Identifier: Apache-2.0
"""The page's certificate beyond loopback: the replica's issued one, or else a self-signed one that is made at start.

The certificate that derives from the group's secret will not do: browsers do not accept Ed25519 keys.
"""

from __future__ import annotations

import hashlib
import ssl

from dthreading.wire.auth.certificates import BEGINS, ENDS
from dthreading.wire.auth.keys import Certificates
from replicas.daemon.process.memory_files import as_file

__all__ = ["Certificate"]


class Certificate:
    """The page's TLS context.

    Raises:
        ImportError: `cryptography` is not there.

    """

    def __init__(self, issued: Certificates | None) -> None:
        self._issued = issued
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.minimum_version = ssl.TLSVersion.TLSv1_3
        self.fingerprint = "" if issued else self._make()
        """The fingerprint of a self-signed certificate, to compare with what the browser shows."""
        self.renew()

    def renew(self) -> None:
        """Read the files again, if there are any."""
        if self._issued is not None:
            self.context.load_cert_chain(self._issued.certificate, self._issued.key or None)

    def _make(self) -> str:
        from cryptography import x509  # noqa: PLC0415 - an extra
        from cryptography.hazmat.primitives import hashes, serialization  # noqa: PLC0415
        from cryptography.hazmat.primitives.asymmetric import ec  # noqa: PLC0415

        key, encoding = ec.generate_private_key(ec.SECP256R1()), serialization.Encoding
        name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "dthreading page")])
        builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        certificate = builder.not_valid_before(BEGINS).not_valid_after(ENDS).sign(key, hashes.SHA256())
        private = key.private_bytes(encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        with as_file(certificate.public_bytes(encoding.PEM) + private) as path:
            self.context.load_cert_chain(path)
        return hashlib.sha256(certificate.public_bytes(encoding.DER)).hexdigest()
