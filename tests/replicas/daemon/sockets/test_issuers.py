# SPDX-License-Identifier: Apache-2.0
"""Which certificates count as the issuers of a replica's certificate."""

from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from replicas.daemon.sockets.issuers import issuers_of
from tests.replicas.daemon.certificate_authority import Authority


@pytest.mark.parametrize("days", [(1, 100), (100, 1)], ids=["renewed last", "renewed first"])
def test_renewed_authority_counts_with_certificate_that_expires_last(tmp_path: Path, days: tuple[int, int]) -> None:
    authority = Authority(tmp_path)
    certificates = {each: authority.own_certificate(each) for each in days}
    trusted = [certificate.public_bytes(Encoding.DER) for certificate in certificates.values()]
    assert issuers_of(authority.issue("replica"), trusted) == [certificates[100]]
