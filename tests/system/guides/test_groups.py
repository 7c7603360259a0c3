# SPDX-License-Identifier: Apache-2.0
"""The programs of docs/groups.md print what the page says."""

import pytest

from tests.cluster import Cluster
from tests.system.guides.reader import Reader

PAGE = "groups.md"
pytestmark = pytest.mark.deep


def test_page_copies_data_to_a_second_group(reader: Reader) -> None:
    with Cluster(1, memory=True) as eu:
        reader.replacements |= {"a:7450,b:7450,c:7450": eu.servers, "/etc/shop/eu-secret": str(eu.secret_file)}
        reader.follow()
    assert not reader.errors()
