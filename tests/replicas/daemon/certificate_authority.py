# SPDX-License-Identifier: Apache-2.0
"""A certificate authority that issues certificates for tests."""

import datetime as dt
import ipaddress
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

PEM = serialization.Encoding.PEM
DAY = dt.timedelta(days=1)


class Authority:
    """Its own certificate is in `ca.pem`; what it issues is in `NAME.pem`, with the key."""

    def __init__(self, folder: Path, days: int = 3650, parent: Authority | None = None) -> None:
        self.folder = folder
        self.file = folder / "ca.pem"
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = _named("an authority" if parent is None else "an intermediate authority")
        self._signer = parent or self
        self.file.write_bytes(self.own_certificate(days).public_bytes(PEM))

    def own_certificate(self, days: int) -> x509.Certificate:
        """A new certificate for the authority's name and key, as a renewal gives."""
        return (
            self._signer._builder(self._name, self._key.public_key(), days)
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .sign(self._signer._key, hashes.SHA256())
        )

    def issue(self, name: str, *hosts: str, days: float = 30, passphrase: bytes = b"") -> Path:
        """A certificate for that common name, good for these hosts (numeric addresses, or names)."""
        key = ec.generate_private_key(ec.SECP256R1())
        builder = self._builder(_named(name), key.public_key(), days)
        if hosts:
            builder = builder.add_extension(
                x509.SubjectAlternativeName([_host(host) for host in hosts]), critical=not name
            )
        certificate = builder.sign(self._key, hashes.SHA256())
        encryption = serialization.BestAvailableEncryption(passphrase) if passphrase else serialization.NoEncryption()
        private = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, encryption)
        path = self.folder / f"{name}.pem"
        path.write_bytes(certificate.public_bytes(PEM) + private)
        return path

    def _builder(self, subject: x509.Name, key: ec.EllipticCurvePublicKey, days: float) -> x509.CertificateBuilder:
        now = dt.datetime.now(dt.UTC)
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - 2 * DAY)
            .not_valid_after(now + days * DAY)
        )


def _named(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)] if name else [])


def _host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
