# SPDX-License-Identifier: Apache-2.0
"""Finds the issuers of a replica's certificate, so that the replica can warn before one of them expires.

Peers refuse a certificate as soon as any of its issuers has expired. This module needs the optional package
`cryptography`, so `credentials.py` imports it only for a replica that has an issued certificate.
"""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm


def issuers_of(path: Path, trusted: list[bytes]) -> list[x509.Certificate]:
    """Returns the chain above the first certificate in the file, as far as it is known.

    As OpenSSL does, it looks among the `trusted` certificates (DER) first, and then in the rest of the file. If an
    issuer was renewed, the certificate that expires last counts.
    """
    chain: list[x509.Certificate] = []
    with suppress(ValueError, x509.InvalidVersion):  # `ssl` accepts more formats
        current, *intermediates = x509.load_pem_x509_certificates(path.read_bytes())
        while True:
            # The system's bundle has old roots that `cryptography` warns about, so only likely ones are parsed.
            name = current.issuer.public_bytes()
            authorities = [x509.load_der_x509_certificate(der) for der in trusted if name in der]
            signers = list(_signers(current, authorities)) or list(_signers(current, intermediates))
            issuer = max(signers, key=lambda signer: signer.not_valid_after_utc, default=None)
            if issuer is None or issuer in chain:  # a root is its own issuer
                break
            chain.append(issuer)
            current = issuer
    return chain


def _signers(certificate: x509.Certificate, candidates: list[x509.Certificate]) -> Iterator[x509.Certificate]:
    """Yields the candidates that have signed the certificate."""
    for candidate in candidates:
        try:
            certificate.verify_directly_issued_by(candidate)
        except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
            continue
        yield candidate
