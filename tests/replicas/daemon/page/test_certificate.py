# SPDX-License-Identifier: Apache-2.0
"""The certificate that the page presents to a browser."""

import contextlib
import hashlib
import ssl
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from dthreading.wire.auth.keys import Certificates
from replicas.daemon.page.page_server import Certificate
from tests.replicas.daemon.certificate_authority import PEM, Authority


def presented(certificate: Certificate, version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3) -> bytes:
    """The certificate that a client receives in a handshake in memory, as DER."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode, context.maximum_version = False, ssl.CERT_NONE, version
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(to_client, to_server)
    server = certificate.context.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server) * 3:
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return client.getpeercert(binary_form=True)


def test_self_signed_certificate_matches_its_fingerprint() -> None:
    certificate = Certificate(None)
    assert hashlib.sha256(presented(certificate)).hexdigest() == certificate.fingerprint
    assert certificate.fingerprint != Certificate(None).fingerprint


def test_self_signed_key_is_of_type_that_browsers_accept() -> None:
    key = x509.load_der_x509_certificate(presented(Certificate(None))).public_key()
    assert isinstance(key, ec.EllipticCurvePublicKey)


def test_tls_1_2_is_refused() -> None:
    with pytest.raises(ssl.SSLError, match="UNSUPPORTED_PROTOCOL"):
        presented(Certificate(None), ssl.TLSVersion.TLSv1_2)


def test_renew_loads_replaced_file(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    file = authority.issue("replica")
    certificate = Certificate(Certificates(str(file)))
    assert certificate.fingerprint == ""
    first = presented(certificate)
    authority.issue("replica")
    assert presented(certificate) == first
    certificate.reload()
    assert file.read_bytes().startswith(x509.load_der_x509_certificate(presented(certificate)).public_bytes(PEM))
