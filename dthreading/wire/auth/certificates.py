# SPDX-License-Identifier: Apache-2.0
"""Makes the certificate that all replicas of a group show.

It derives from the group's secret, so nothing has to be issued or renewed.

Clients do not verify the certificate through TLS. They authenticate the replica by the handshake inside the connection,
whose proofs cover the certificate (see `handshake`). Making it needs `cryptography`.
"""

import datetime as dt
import hashlib
import hmac
from typing import Final

BEGINS: Final = dt.datetime(2000, 1, 1, tzinfo=dt.UTC)
ENDS: Final = dt.datetime(9999, 12, 31, 23, 59, 59, tzinfo=dt.UTC)
"""The X.509 convention for a certificate that never expires."""

CRYPTOGRAPHY_NEEDED: Final = "the group's certificate is made with the package `cryptography`: pip install cryptography"
"""The message for callers to show when `make_certificate` raises ImportError."""


def make_certificate(secret: bytes, group: str) -> tuple[bytes, bytes]:
    """Returns the certificate as DER, and the certificate with its private key as PEM, for `ssl` to load.

    Every replica gets the same bytes, since the fields are fixed and Ed25519 signatures are deterministic.

    Raises:
        ImportError: `cryptography` is not installed.

    """
    from cryptography import x509  # noqa: PLC0415 - an optional dependency of servers
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey  # noqa: PLC0415

    key = Ed25519PrivateKey.from_private_bytes(hmac.new(secret, b"dthreading certificate", hashlib.sha256).digest())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, f"dthreading {group}")])
    builder = x509.CertificateBuilder(subject_name=name, issuer_name=name, public_key=key.public_key(), serial_number=1)
    certificate = builder.not_valid_before(BEGINS).not_valid_after(ENDS).sign(key, algorithm=None)
    encoding = serialization.Encoding
    private = key.private_bytes(encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return certificate.public_bytes(encoding.DER), certificate.public_bytes(encoding.PEM) + private
