# SPDX-License-Identifier: Apache-2.0
"""The lookups of servers' names that run in the background."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from dthreading._client.discovery import endpoints
from dthreading._client.discovery.endpoints import NameLookups
from dthreading.errors import GroupUnreachable

NAME = "replicas.example.org:7450"


@pytest.mark.parametrize("is_found", [True, False])
def test_name_is_no_longer_overdue_once_its_lookup_has_ended(monkeypatch: pytest.MonkeyPatch, is_found: bool) -> None:
    """Otherwise the client would never wait for that name again, and so keep dialing its former address."""
    result = [Mock()] if is_found else GroupUnreachable("no such name")
    monkeypatch.setattr(endpoints, "run_in_thread", lambda _resolve, _name, results: results.append(result))
    lookups = NameLookups((), lambda: None)
    lookups.start(NAME)
    lookups.overdue.add(NAME)
    with nullcontext() if is_found else pytest.raises(GroupUnreachable):
        assert lookups.take_endpoints(NAME, 0.0) == result
    assert not lookups.overdue
    assert not lookups.has_result(NAME)
