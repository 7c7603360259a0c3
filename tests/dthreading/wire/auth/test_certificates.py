# SPDX-License-Identifier: Apache-2.0
"""The certificate that is derived from a group's secret."""

import datetime as dt
import hashlib

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from dthreading.wire.auth.certificates import make_certificate

SECRET = b"s" * 32


def test_same_secret_gives_same_bytes_and_another_secret_another_key():
    assert make_certificate(SECRET, "g1") == make_certificate(SECRET, "g1")
    one, other = (x509.load_der_x509_certificate(make_certificate(secret, "g1")[0]) for secret in (SECRET, b"o" * 32))
    assert one.public_key() != other.public_key()


def test_pem_has_the_certificate_and_its_key():
    der, pem = make_certificate(SECRET, "g1")
    certificate = x509.load_der_x509_certificate(der)
    assert x509.load_pem_x509_certificate(pem) == certificate
    assert load_pem_private_key(pem, None).public_key() == certificate.public_key()


def test_certificate_names_group_and_needs_no_renewal():
    certificate = x509.load_der_x509_certificate(make_certificate(SECRET, "g1")[0])
    assert certificate.subject.rfc4514_string() == "CN=dthreading g1"
    assert certificate.not_valid_before_utc < dt.datetime.now(dt.UTC)
    assert certificate.not_valid_after_utc.year == 9999


def test_certificate_is_that_of_earlier_releases():
    """Grants name its hash, so any change would lock out their holders. Release 0.13.0 gave this value."""
    der, _ = make_certificate(SECRET, "g1")
    assert hashlib.sha256(der).hexdigest() == "5d9cd43e88b78d3d442fecc3be572dbdae6a8dead3cac2f9974d6c4269b04ded"
