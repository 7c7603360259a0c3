# SPDX-License-Identifier: Apache-2.0
"""The TLS certificate of the overview page, for addresses other than loopback.

It is the certificate that the operator has given the replica, or else a self-signed one that is made at start.
The certificate that derives from the group's secret will not do: browsers do not accept Ed25519 keys.
"""

import hashlib

from dthreading.wire.auth.certificates import BEGINS, ENDS
from dthreading.wire.auth.keys import Certificates
from replicas.daemon.process.memory_files import as_file

__all__ = ["Certificate"]


class Certificate:
    """The page's TLS context.

    Args:
        issued: the files of the operator's certificate; None to make a self-signed one.

    Raises:
        ImportError: `cryptography` is not installed, and the certificate is to be self-signed.
        OSError: the files of the issued certificate cannot be loaded.

    """

    def __init__(self, issued: Certificates | None) -> None:
        import ssl  # noqa: PLC0415 - a replica on loopback also runs on a Python that was built without it

        self._issued = issued
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.minimum_version = ssl.TLSVersion.TLSv1_3
        self.fingerprint = ""
        """The fingerprint of a self-signed certificate, to compare with what the browser shows; else ""."""
        if issued is None:
            self.fingerprint = self._load_self_signed()
        self.reload()

    def reload(self) -> None:
        """Reads the files of an issued certificate again."""
        if self._issued is not None:
            # Without a key file, `ssl` reads the key from the certificate's file.
            self.context.load_cert_chain(self._issued.certificate, self._issued.key or None)

    def _load_self_signed(self) -> str:
        """Makes a certificate, loads it into the context, and returns its fingerprint."""
        from cryptography import x509  # noqa: PLC0415 - an optional dependency
        from cryptography.hazmat.primitives import hashes, serialization  # noqa: PLC0415
        from cryptography.hazmat.primitives.asymmetric import ec  # noqa: PLC0415

        encoding = serialization.Encoding
        key = ec.generate_private_key(ec.SECP256R1())
        name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "dthreading page")])
        builder = x509.CertificateBuilder(
            issuer_name=name, subject_name=name, public_key=key.public_key(), serial_number=x509.random_serial_number()
        )
        certificate = builder.not_valid_before(BEGINS).not_valid_after(ENDS).sign(key, hashes.SHA256())
        private = key.private_bytes(encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        with as_file(certificate.public_bytes(encoding.PEM) + private) as path:  # `ssl` loads keys only from files
            self.context.load_cert_chain(path)
        return hashlib.sha256(certificate.public_bytes(encoding.DER)).hexdigest()
