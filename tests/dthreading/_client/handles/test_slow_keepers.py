# SPDX-License-Identifier: Apache-2.0
"""The error that names the process that keeps a lock and does not give it back."""

from types import SimpleNamespace
from unittest import mock

import pytest

from dthreading._client.handles import slow_keepers
from dthreading._client.handles.slow_keepers import blame_keeper
from dthreading._client.session.calls import Target
from dthreading._client.session.lease import State
from dthreading._client.settings.config import Settings
from dthreading.errors import GroupUnreachable
from dthreading.wire.messages import Lifetime
from tests.call_helpers import target

KEPT = {"namespace": "test", "name": "orders", "kept": True, "holders": [{"label": "worker 3"}]}


@pytest.fixture
def client(monkeypatch):
    connected = SimpleNamespace(state=State.CONNECTED, settings=Settings(servers=(), lease=4.0))
    monkeypatch.setattr(slow_keepers, "runtime", SimpleNamespace(client=lambda _: connected))
    return connected


@pytest.fixture
def query(client, monkeypatch):
    monkeypatch.setattr(slow_keepers, "ask_any", mock.Mock(return_value=[KEPT]))
    return slow_keepers.ask_any


def test_error_names_keeper_and_lease(query):
    with pytest.raises(GroupUnreachable, match=r"locked of Lock 'orders': it is kept by worker 3, .* for 4 s"):
        blame_keeper(target(), "locked")


@pytest.mark.parametrize(
    "answer",
    [[KEPT | {"kept": False}], [KEPT | {"namespace": "other"}], [KEPT | {"name": "orders.2"}], GroupUnreachable()],
)
def test_no_error_unless_group_says_that_this_lock_is_kept(query, answer):
    query.side_effect = [answer]
    blame_keeper(target(), "locked")
    query.assert_called_once()


def test_no_query_for_other_kinds_or_without_connection(client, query):
    blame_keeper(Target("test", "orders", "Event", (), Lifetime.NAMED), "set")
    client.state = State.JEOPARDY
    blame_keeper(target(), "locked")
    query.assert_not_called()
